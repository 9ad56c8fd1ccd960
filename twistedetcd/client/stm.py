"""Software transactional memory: run a function's reads and writes as one optimistic transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TypeVar

from twisted.internet.task import deferLater

from twistedetcd.client.txn import Key, as_bytes, delete, put
from twistedetcd.errors import CompactedError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import RequestOp

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient

ResultT = TypeVar("ResultT")
INITIAL_BACKOFF_SECONDS = 0.005
"""The longest delay after the first conflict.  It doubles with each further one."""
BACKOFF_SECONDS_MAX = 1.0


class Transaction:
    """
    The handle through which a function passed to `EtcdClient.atomically` reads and writes keys.

    All reads see the store at the revision of the first read, plus the transaction's own writes.

    Args:
        client: The client used for RPCs.
    """

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._read_revision = 0
        self._is_revision_compacted = False
        self._retry_backoff_seconds = INITIAL_BACKOFF_SECONDS
        self._read_set: dict[bytes, KeyValue | None] = {}
        self._write_set: dict[bytes, bytes | None] = {}

    @classmethod
    async def run(
        cls, client: EtcdClient, function: Callable[[Transaction], Awaitable[ResultT] | ResultT]
    ) -> ResultT:
        """Run ``function`` and commit its writes, retrying if any key that it read has since changed."""
        transaction = cls(client)
        while True:
            with transaction._suppress_errors_if_compacted():
                result = function(transaction)
                if isinstance(result, Awaitable):
                    result = await result
                if await transaction._commit():
                    return result
            transaction = await transaction._restart_after_backoff()

    @contextmanager
    def _suppress_errors_if_compacted(self) -> Iterator[None]:
        """Suppress any exception if this transaction's revision was compacted, so that it is retried."""
        try:
            yield
        except Exception:
            if not self._is_revision_compacted:
                raise

    async def _restart_after_backoff(self) -> Transaction:
        """Back off for a random time, and return the transaction for the next attempt."""
        await deferLater(self._client.clock, self._retry_backoff_seconds * self._client.jitter())
        next_attempt = type(self)(self._client)
        next_attempt._retry_backoff_seconds = min(2 * self._retry_backoff_seconds, BACKOFF_SECONDS_MAX)
        return next_attempt

    async def get(self, key: str | bytes) -> bytes | None:
        """Return the value of a key, or ``None`` if the key does not exist."""
        key = as_bytes(key, "a key")
        if key in self._write_set:
            return self._write_set[key]
        while key not in self._read_set:
            revision = self._read_revision
            try:
                response = await self._client.range(key, revision=revision)
            except CompactedError:
                self._is_revision_compacted = True
                raise
            self._read_revision = self._read_revision or response.header.revision
            # A concurrent read may have been first.
            if revision or response.header.revision == self._read_revision:
                self._read_set[key] = response.kvs[0] if response.kvs else None
        record = self._read_set[key]
        return None if record is None else record.value

    def put(self, key: str | bytes, value: str | bytes) -> None:
        """Set a key's value when the transaction commits."""
        self._write_set[as_bytes(key, "a key")] = as_bytes(value, "a value")

    def delete(self, key: str | bytes) -> None:
        """Delete a key when the transaction commits."""
        self._write_set[as_bytes(key, "a key")] = None

    async def _commit(self) -> bool:
        if self._is_revision_compacted:
            return False
        conditions = [
            Key(key).mod_revision == (0 if record is None else record.mod_revision)
            for key, record in self._read_set.items()
        ]
        changes: list[RequestOp] = [
            delete(key) if value is None else put(key, value) for key, value in self._write_set.items()
        ]
        if not changes and len(conditions) < 2:
            return True  # a single read needs no validation
        return (await self._client.txn(conditions, changes)).succeeded
