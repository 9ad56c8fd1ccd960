"""Random valid requests over a small key space, so that they often conflict."""

from collections.abc import Sequence
from random import Random
from typing import Any

from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)

WORKLOAD_KEYS = [b"a", b"ab", b"b", b"c", b"d", b"e", b"f/1", b"f/2"]
WORKLOAD_KEY_RANGES = [(b"a", b"c"), (b"c", b"\0"), (b"f/", b"f0"), (b"\0", b"\0"), (b"b", b"e")]
TXN_OPERATIONS_MAX = 3
TXN_NESTING_DEPTH_MAX = 2


class RequestGenerator:
    """
    A generator of random KV requests for one client.

    Args:
        random: The source of randomness.
        client: The client name, used as a prefix to make every value unique.

    Attributes:
        leases: Lease IDs to attach keys to; some may have expired.
        revision: The highest revision that the client has seen.
    """

    def __init__(self, random: Random, client: str) -> None:
        self._random = random
        self._client_name = client
        self._generated_value_count = 0
        self.leases: list[int] = []
        self.revision = 1

    def _is_true_with_probability(self, probability: float) -> bool:
        return self._random.random() < probability

    def _choose_random_number(self, numbers: Sequence[int]) -> Any:
        return self._random.choice(numbers)

    def key(self) -> bytes:
        """Return a random key."""
        return self._random.choice(WORKLOAD_KEYS)

    def put(self, key: bytes = b"") -> PutRequest:
        """Return a put request with random options."""
        self._generated_value_count += 1
        request = PutRequest(key=key or self.key(), prev_kv=self._is_true_with_probability(0.3))
        if self.leases and self._is_true_with_probability(0.3):
            request.lease = self._random.choice(self.leases)
        elif self._is_true_with_probability(0.1):
            request.ignore_lease = True
        if self._is_true_with_probability(0.1):
            request.ignore_value = True
        else:
            request.value = (
                f"{self._client_name}-{self._generated_value_count}".encode()
                + b"." * self._random.choice((0, 0, 200))
            )
        return request

    def delete(self) -> DeleteRangeRequest:
        """Return a request to delete a random key or key range."""
        key, end = (
            self._random.choice(WORKLOAD_KEY_RANGES)
            if self._is_true_with_probability(0.2)
            else (self.key(), b"")
        )
        return DeleteRangeRequest(key=key, range_end=end, prev_kv=self._is_true_with_probability(0.3))

    def range(self, **fields: Any) -> RangeRequest:
        """Return a request to read a random key or key range."""
        random = self._random
        key, end = (
            random.choice(WORKLOAD_KEY_RANGES) if self._is_true_with_probability(0.5) else (self.key(), b"")
        )
        request = RangeRequest(key=key, range_end=end, **fields)
        if self._is_true_with_probability(0.2):
            request.limit = random.randrange(4)
            request.sort_order = self._choose_random_number(RangeRequest.SortOrder.values())
            request.sort_target = self._choose_random_number(RangeRequest.SortTarget.values())
        if self._is_true_with_probability(0.1):
            request.keys_only, request.count_only = random.choice(((True, False), (False, True)))
        return request

    def range_at_past_revision(self) -> RangeRequest:
        """Return a range request at an earlier revision."""
        return self.range(
            revision=self._random_earlier_revision(), serializable=self._is_true_with_probability(0.5)
        )

    def _random_earlier_revision(self) -> int:
        return max(1, self.revision - self._random.choice((0, 0, 1, 3, 10, 50)))

    def compaction_request(self) -> CompactionRequest:
        """Return a compaction request for a recent revision."""
        return CompactionRequest(
            revision=max(1, self.revision - self._random.choice((0, 5, 20, 50))),
            physical=self._is_true_with_probability(0.2),
        )

    def txn(self) -> TxnRequest:
        """Return a random, possibly nested, transaction."""
        keys = self._random.sample(WORKLOAD_KEYS, len(WORKLOAD_KEYS))
        return TxnRequest(
            compare=[self._random_txn_compare() for _ in range(self._random.randrange(3))],
            success=self._random_txn_branch(keys),
            failure=self._random_txn_branch(self._random.sample(WORKLOAD_KEYS, len(WORKLOAD_KEYS))),
        )

    def compare_and_swap(self, key: bytes, mod_revision: int) -> TxnRequest:
        """Return a compare-and-swap transaction on the key's ``mod_revision``."""
        compare = Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=mod_revision)
        return TxnRequest(
            compare=[compare],
            success=[RequestOp(request_put=self.put(key))],
            failure=[RequestOp(request_range=RangeRequest(key=key))],
        )

    def _random_txn_compare(self) -> Compare:
        random = self._random
        compare = Compare(
            key=self.key(),
            target=self._choose_random_number(Compare.CompareTarget.values()),
            result=self._choose_random_number(Compare.CompareResult.values()),
        )
        if compare.target == Compare.VALUE:
            compare.value = (
                f"{self._client_name}-{random.randrange(self._generated_value_count + 1)}".encode()
            )
        elif compare.target == Compare.VERSION:
            compare.version = random.randrange(4)
        elif compare.target == Compare.LEASE:
            compare.lease = random.choice([0, *self.leases])
        elif compare.target == Compare.CREATE:
            compare.create_revision = random.choice((0, self._random_earlier_revision()))
        else:
            compare.mod_revision = random.choice((0, self._random_earlier_revision()))
        return compare

    def _random_txn_branch(self, keys: list[bytes], depth: int = 0) -> list[RequestOp]:
        """Return random transaction operations that write each key at most once."""
        random = self._random
        operations = []
        for _ in range(random.randrange(TXN_OPERATIONS_MAX + 1)):
            kind = random.choice(("range", "put", "put", "delete", "txn"))
            if kind == "range" or not keys:
                operations.append(RequestOp(request_range=self.range()))
            elif kind == "put":
                operations.append(RequestOp(request_put=self.put(keys.pop())))
            elif kind == "delete":
                operations.append(RequestOp(request_delete_range=DeleteRangeRequest(key=keys.pop())))
            elif depth < TXN_NESTING_DEPTH_MAX:
                inner = TxnRequest(
                    compare=[self._random_txn_compare()],
                    success=self._random_txn_branch(keys, depth + 1),
                    failure=self._random_txn_branch(keys, depth + 1),
                )
                operations.append(RequestOp(request_txn=inner))
        return operations
