"""Request builders for the wait queues of locks and elections, shared by the client and the server."""

from twistedetcd.pb.rpc_pb2 import Compare, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest


def candidate_key_range(name: bytes) -> tuple[bytes, bytes]:
    """Return the key range of the candidates for a lock or election."""
    return name + b"/", name + b"0"


def first_candidate_request(name: bytes) -> RangeRequest:
    """Build a request for the oldest candidate of a lock or election: the holder or leader."""
    key, end = candidate_key_range(name)
    return RangeRequest(
        key=key, range_end=end, sort_target=RangeRequest.CREATE, sort_order=RangeRequest.ASCEND, limit=1
    )


def create_revision_equals(key: bytes, revision: int) -> Compare:
    """Compares a key's create revision; ``revision`` 0 means that the key does not exist."""
    return Compare(key=key, target=Compare.CREATE, result=Compare.EQUAL, create_revision=revision)


def delete_candidate_request(key: bytes, revision: int) -> TxnRequest:
    """Build a request that deletes a lock or election candidate's key, unless it has been recreated."""
    delete = RequestOp(request_delete_range=DeleteRangeRequest(key=key))
    return TxnRequest(compare=[create_revision_equals(key, revision)], success=[delete])


def candidate_key(name: bytes, lease: int) -> bytes:
    """Return a candidate's key: the name, a slash, and the lease ID in hexadecimal."""
    return name + b"/%x" % lease


def previous_candidate_request(name: bytes, revision: int) -> RangeRequest:
    """Build a request for the lock or election candidate just ahead of the one created at ``revision``."""
    request = first_candidate_request(name)
    request.sort_order = RangeRequest.DESCEND
    request.max_create_revision = revision - 1
    return request
