"""Checks that members with the same content have the same hash."""

from collections.abc import Iterator, Sequence

from twistedetcd.pb.rpc_pb2 import HashKVResponse
from twistedetcd.testing.checks.history import Operation
from twistedetcd.testing.checks.rules import Rule, Violation


def check_kv_hashes_agree(operations: Sequence[Operation]) -> Iterator[Violation]:
    """Check that HashKV responses with the same revision and compact revision have the same hash."""
    known: dict[tuple[int, int], Operation] = {}
    for operation in operations:
        response = operation.outcome
        if isinstance(response, HashKVResponse):
            revisions = response.hash_revision, response.compact_revision
            first = known.setdefault(revisions, operation)
            assert isinstance(first.outcome, HashKVResponse)
            if first.outcome.hash != response.hash:
                text = f"hashes differ at revision {revisions[0]}, compacted at {revisions[1]}"
                yield Violation(Rule.SAME_HASH, text, [first, operation])
