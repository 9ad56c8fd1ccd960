"""
How a member marks a snapshot download that may lack the latest writes.

etcd sends no header with a snapshot, and a real header never has the term 0.  So the mark is an empty header
in the last message, which etcd's clients ignore and its proxies pass on.
"""

from twistedetcd.pb.rpc_pb2 import SnapshotResponse

UNCONFIRMED_SNAPSHOT_WARNING = (
    "the snapshot may lack the latest writes, because its member could not catch up with a quorum"
)


def mark_unconfirmed(response: SnapshotResponse) -> None:
    """Mark the last message of a snapshot whose member could not catch up with the cluster."""
    response.header.SetInParent()


def is_unconfirmed(response: SnapshotResponse) -> bool:
    """Return whether a message has the mark of `mark_unconfirmed`."""
    return response.HasField("header") and not response.header.raft_term
