"""Software transactional memory: run a function's reads and writes as one optimistic transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from twistedetcd.client.txn import Key, delete, put
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import RequestOp

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient

T = TypeVar("T")


class Transaction:
    """
    The handle through which a function passed to `EtcdClient.atomically` reads and writes keys.

    All reads see the store at the revision of the first read, plus the transaction's own writes.

    Args:
        client: The client used for RPCs.
    """

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._revision = 0
        self._read: dict[bytes, KeyValue | None] = {}
        self._written: dict[bytes, bytes | None] = {}

    @classmethod
    async def run(cls, client: EtcdClient, function: Callable[[Transaction], Awaitable[T] | T]) -> T:
        """Run ``function`` and commit its writes, retrying if any key that it read has since changed."""
        while True:
            transaction = cls(client)
            result = function(transaction)
            if isinstance(result, Awaitable):
                result = await result
            if await transaction._commit():
                return result

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or ``None`` if the key does not exist."""
        if key in self._written:
            return self._written[key]
        if key not in self._read:
            found = await self._client.range(key, revision=self._revision)
            self._revision = self._revision or found.header.revision
            self._read[key] = found.kvs[0] if found.kvs else None
        record = self._read[key]
        return None if record is None else record.value

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key's value when the transaction commits."""
        self._written[key] = value

    def delete(self, key: bytes) -> None:
        """Delete a key when the transaction commits."""
        self._written[key] = None

    async def _commit(self) -> bool:
        conditions = [
            Key(key).mod_revision == (0 if record is None else record.mod_revision)
            for key, record in self._read.items()
        ]
        changes: list[RequestOp] = [
            delete(key) if value is None else put(key, value) for key, value in self._written.items()
        ]
        if not changes and len(conditions) < 2:
            return True  # a single read needs no validation
        return (await self._client.txn(conditions, changes)).succeeded
