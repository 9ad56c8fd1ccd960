"""The keys and values of the store, which are computed from their numbers instead of being kept."""

import math
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from statistics import mean

from benchmarks.client.blocking import Client
from benchmarks.client.messages import RANGE, TXN, key, range_one
from benchmarks.harness.processes import BenchError
from benchmarks.harness.servers import TXN_BYTES_MAX, TXN_PUTS_MAX
from twistedetcd.pb.rpc_pb2 import RangeRequest, RangeResponse, TxnRequest

VALUE_BYTES_MAX = 48_000  # a put must fit in one transaction of `TXN_BYTES_MAX`
SAMPLED_VALUES = 500
_COUNTED_KEYS_MAX = 100_000  # per request, so that a check does not stall the member
_BATCH_TXNS = 200
_PUT_OVERHEAD_BYTES = 40
_OFFSETS = 1 << 24
_RANDOM_BYTES = random.Random(0).randbytes(_OFFSETS + VALUE_BYTES_MAX)
_PRIME = 1_000_003
_PAGE_BYTES, _PAGE_HEADER_BYTES = 4096, 16
_RECORD_OVERHEAD_BYTES, _NODE_OVERHEAD_BYTES = 36, 28


def stored_bytes_per_key(value_sizes: range) -> float:
    """Estimate the mean space that a key takes in LMDB, which gives whole pages to large values."""

    def stored_bytes(record_bytes: int) -> float:
        if (per_page := (_PAGE_BYTES - _PAGE_HEADER_BYTES) // (record_bytes + _NODE_OVERHEAD_BYTES)) >= 2:
            return _PAGE_BYTES / per_page
        return (
            math.ceil((record_bytes + _PAGE_HEADER_BYTES) / _PAGE_BYTES) * _PAGE_BYTES + _NODE_OVERHEAD_BYTES
        )

    return mean(stored_bytes(size + _RECORD_OVERHEAD_BYTES) for size in value_sizes)


@dataclass(frozen=True)
class Dataset:
    """A number of keys with incompressible values, whose sizes are spread evenly over ``value_sizes``."""

    keys: int
    value_sizes: range

    @property
    def estimated_bytes(self) -> int:
        """The expected ``dbSizeInUse`` of twistedetcd."""
        return round(self.keys * stored_bytes_per_key(self.value_sizes))

    def value(self, number: int) -> bytes:
        offset = number * _PRIME % _OFFSETS
        return _RANDOM_BYTES[offset : offset + self.value_sizes[number * _PRIME % len(self.value_sizes)]]

    def put(self, port: int, numbers: range) -> int:
        """Put the keys with these numbers, and return the number of transactions that it took."""
        puts = min(TXN_PUTS_MAX, TXN_BYTES_MAX // (self.value_sizes[-1] + _PUT_OVERHEAD_BYTES))
        # With two threads, one encodes its next batch while the member works on that of the other.
        with ThreadPoolExecutor(2) as threads:
            batches = _split(numbers, puts * _BATCH_TXNS)
            return sum(threads.map(partial(self._put_batch, port, puts), batches))

    def _put_batch(self, port: int, puts: int, numbers: range) -> int:
        requests = []
        for part in _split(numbers, puts):
            txn = TxnRequest()
            for number in part:
                put = txn.success.add().request_put
                put.key, put.value = key(number), self.value(number)
            requests.append(txn.SerializeToString())
        with closing(Client(port)) as client:
            return sum(1 for _ in client.call_each(TXN, requests))

    def check(self, client: Client) -> None:
        """Count a member's keys and compare a sample of the values; raise `BenchError` if they differ."""
        for part in _split(range(self.keys), _COUNTED_KEYS_MAX):
            request = RangeRequest(key=key(part.start), range_end=key(part.stop), count_only=True)
            count = RangeResponse.FromString(client.call(RANGE, request.SerializeToString())).count
            if count != len(part):
                raise BenchError(f"found {count} of the {len(part)} keys from {key(part.start).decode()}")
        for number in (*range(0, self.keys, self.keys // SAMPLED_VALUES + 1), self.keys - 1):
            records = RangeResponse.FromString(client.call(RANGE, range_one(key(number)))).kvs
            if [record.value for record in records] != [self.value(number)]:
                raise BenchError(f"the value of {key(number).decode()} differs from what was written")


def _split(numbers: range, length: int) -> list[range]:
    return [numbers[at : at + length] for at in range(0, len(numbers), length)]
