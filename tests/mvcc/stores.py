"""An MVCC store with its write buffer and backend, which tests can flush, crash and restart."""

from collections.abc import Iterator
from itertools import islice
from random import Random
from typing import Any

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.interfaces import Batch, IBackend
from twistedetcd.mvcc.hash import KeyValueHash
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.schema import KEY
from twistedetcd.util.work import run_to_completion

SLICES_MAX = 10_000


class Stack:
    """A backend, a write buffer and a store."""

    def __init__(self, backend: IBackend | None = None, compaction_batch: int = 1000) -> None:
        self.backend: Any = MemoryBackend() if backend is None else backend
        self.compaction_batch = compaction_batch
        self.sealed: Batch | None = None
        self.start()

    def start(self) -> None:
        self.sealed = None
        self.write_buffer = WriteBuffer(self.backend)
        self.store = Store(self.write_buffer, self.compaction_batch)
        self.restored = run_to_completion(self.store.restore())  # the lease of each key that has one

    # What the committer does.

    def seal(self) -> None:
        if self.sealed is None:
            self.sealed = self.write_buffer.seal()

    def commit(self) -> None:
        if self.sealed is not None:
            self.backend.write(self.sealed)
            self.write_buffer.drop_committed_batch()
            self.sealed = None

    def flush(self) -> None:
        self.commit()
        self.seal()
        self.commit()

    def crash(self) -> None:
        """Drop everything that the backend has not committed, and start again."""
        self.write_buffer.close()
        self.start()

    def restart(self) -> None:
        """Flush, then start again."""
        self.flush()
        self.crash()

    # Shorthands for tests.

    def stored(self) -> dict[bytes, bytes]:
        """Return every record in the write buffer and the backend, by record key."""
        return dict(self.write_buffer.range(KEY, b"", None))

    def compact(self, revision: int) -> None:
        run(self.store.compact(revision))

    def items(self, key: bytes = b"\0", end: bytes | None = b"", revision: int = 0) -> list[KeyValue]:
        records, _ = self.store.range(key, end, revision)
        return [KeyValue.FromString(record) for record in records]

    def values(self, revision: int = 0) -> dict[bytes, bytes]:
        return {item.key: item.value for item in self.items(revision=revision)}

    def delete(self, key: bytes) -> int:
        transaction = self.store.write()
        transaction.delete(key)
        return transaction.end()

    def hash(self, revision: int = 0) -> KeyValueHash:
        return run_to_completion(self.store.hash(revision))


def write_random_history(stack: Stack, random: Random, revisions: int, value_bytes: int = 4) -> None:
    """Put and delete a dozen keys in no order, some of them twice in one revision."""
    while stack.store.revision < revisions:
        transaction = stack.store.write()
        for _ in range(random.randint(1, 3)):
            key = b"%d" % random.randrange(12)
            if random.random() < 0.35:
                transaction.delete(key)
            else:
                transaction.put(key, random.randbytes(value_bytes), 0)
        transaction.end()


def run(work: Iterator[Any]) -> int:
    """Run incremental work to completion and return the number of slices."""
    slices = sum(1 for _ in islice(work, SLICES_MAX))
    assert slices < SLICES_MAX, "the work does not end"
    return slices
