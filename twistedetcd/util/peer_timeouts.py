"""
Scales a timeout between members with ``--election-timeout``, which operators raise for distant members.

Joining a cluster and every peer RPC use this.
"""

DEFAULT_ELECTION_SECONDS = 1.0


def scale_timeout(default_seconds: float, election_seconds: float) -> float:
    """
    Return a timeout that grows in proportion to the election timeout.

    It never shrinks, because a short election timeout does not make disks, DNS or TLS handshakes faster.
    """
    return default_seconds * max(1.0, election_seconds / DEFAULT_ELECTION_SECONDS)
