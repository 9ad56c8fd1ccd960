"""
Listening ports for clients and peers (``listening``), and their TLS configuration (``security``).

Self-signed certificates are stored where etcd expects them, so that etcd can reuse them from the same data
directory.  This package does not know which protocol a port serves.
"""
