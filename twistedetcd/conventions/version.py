"""The etcd release that this one is compatible with. Clients import it without loading the flags."""

ETCD_VERSION = "3.6.14"
"""The etcd release whose flags are implemented, and which ``--version`` reports."""
