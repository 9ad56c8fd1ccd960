"""The MVCC store, compared with a dictionary model under random sequences of operations."""

import shutil
import tempfile
from collections import deque
from collections.abc import Iterator
from typing import Any

from hypothesis import HealthCheck
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.model import Model, Record
from tests.mvcc.stores import Stack, run
from tests.properties import settings
from tests.tiers import LONG, extended
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.errors import CompactedError, EtcdError, FutureRevisionError
from twistedetcd.interfaces import IBackend
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.util.work import run_to_completion

KEYS = [b"a", b"ab", b"b", b"c", b"\xff"]
keys = st.sampled_from(KEYS)
values = st.sampled_from([b"", b"1", b"twenty-two"])
leases = st.sampled_from([0, 0, 7, -1])
ends = st.one_of(st.none(), st.just(b""), st.sampled_from([*KEYS, b"\0", b"b\0"]))
changes = st.one_of(
    st.tuples(st.just("put"), keys, values, leases),
    st.tuples(st.just("delete"), keys, ends),
)
revision_offsets = st.integers(0, 12)


class StoreMachine(RuleBasedStateMachine):
    """Every operation that a member performs on its store, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.stack = Stack(self.backend(), compaction_batch=2)
        self.model = Model()
        self.sealed_model = self.durable_model = Model()
        self.compactions: deque[tuple[int, Iterator[None]]] = deque()
        self.hashing: tuple[Iterator[Any], tuple[int, int, int]] | None = None

    def backend(self) -> IBackend | None:
        return None

    def teardown(self) -> None:
        """Finish all compactions and check that exactly the expected records remain."""
        self.abandon_hash()
        while self.compactions:
            run(self.compactions.popleft()[1])
        self.stack.flush()
        assert set(self.stack.stored()) == self.model.retained_record_keys()
        assert self.stack.store.unfinished_compaction is None
        self.check_everything()
        self.stack.crash()
        self.check_everything()
        self.stack.write_buffer.close()
        self.stack.backend.close()

    # Writing.

    @rule(key=keys, value=values, lease=leases)
    def put(self, key: bytes, value: bytes, lease: int) -> None:
        own_changes: list[Record] = []
        self.model.put(own_changes, key, value, lease)
        self.model.end(own_changes)
        assert self.stack.store.put(key, value, lease) == self.model.revision

    @rule(operations=st.lists(changes, max_size=6), key=keys, end=ends, revisions_back=revision_offsets)
    def write(
        self, operations: list[tuple[Any, ...]], key: bytes, end: bytes | None, revisions_back: int
    ) -> None:
        """A transaction of many changes, with reads in between."""
        model, transaction = self.model, self.stack.store.write()
        own_changes: list[Record] = []
        for change in operations:
            if change[0] == "put":
                assert transaction.put(*change[1:]) == model.revision + 1
                model.put(own_changes, *change[1:])
            else:
                found = transaction.keys(*change[1:], 1000)
                assert found == self.names(change[1], change[2], own_changes)
                for name in found:
                    assert transaction.delete(name)
                    model.delete(own_changes, name)
                assert not any(transaction.delete(name) for name in found)
            assert (transaction.begin, transaction.changes) == (model.revision, len(own_changes))
            assert transaction.revision == model.revision + bool(own_changes)
            self.check_range(transaction, key, end, 0, own_changes)
            self.check_range(
                transaction, key, end, max(1, transaction.revision - revisions_back), own_changes
            )
        model.end(own_changes)
        assert transaction.end() == model.revision

    @rule()
    def delete_everything(self) -> None:
        """Delete all keys, which is a special case for the hash."""
        self.write([("delete", b"\0", b"")], b"a", None, 0)

    def names(self, key: bytes, end: bytes | None, own_changes: list[Record]) -> list[bytes]:
        records = self.model.range(key, end, self.model.revision + 1, own_changes)
        return [KeyValue.FromString(record).key for record in records]

    # The backend.

    @precondition(lambda self: self.stack.sealed is None)
    @rule()
    def seal(self) -> None:
        self.stack.seal()
        self.sealed_model = self.model.copy()

    @precondition(lambda self: self.stack.sealed is not None)
    @rule()
    def commit(self) -> None:
        self.stack.commit()
        self.durable_model = self.sealed_model

    @rule()
    def restart(self) -> None:
        """Flush and restart, interrupting any compaction or hash."""
        self.abandon_hash()
        self.stack.restart()
        self.sealed_model = self.durable_model = self.model.copy()
        self.resume()

    @rule()
    def crash(self) -> None:
        """Lose all uncommitted batches, so that the store returns to its last committed state."""
        self.abandon_hash()
        self.stack.crash()
        self.model = self.durable_model.copy()
        self.sealed_model = self.durable_model
        self.resume()

    def resume(self) -> None:
        unfinished = self.stack.store.unfinished_compaction
        self.compactions.clear()
        if unfinished is not None:
            assert unfinished == self.model.compact_revision
            self.compactions.append((unfinished, self.stack.store.resume_compaction(unfinished)))

    # Compaction.

    @rule(revisions_back=st.integers(-1, 8))
    def compact(self, revisions_back: int) -> None:
        revision = self.model.revision - revisions_back
        if revision <= self.model.compact_revision:
            assert error_type(lambda: self.stack.store.compact(revision)) is CompactedError
        elif revision > self.model.revision:
            assert error_type(lambda: self.stack.store.compact(revision)) is FutureRevisionError
        else:
            self.compactions.append((revision, self.stack.store.compact(revision)))
            self.model.compact_revision = revision

    @precondition(lambda self: self.compactions)
    @rule(slices=st.integers(1, 4))
    def continue_compaction(self, slices: int) -> None:
        for _ in range(slices):
            if not self.compactions:
                return
            revision, work = self.compactions[0]
            stored = len(self.stack.stored())
            if next(work, self) is self:
                self.compactions.popleft()
            removed = stored - len(self.stack.stored())
            # Only a hash from before the compaction was accepted keeps it waiting.
            waits = self.hashing is not None and self.hashing[1][1] < revision
            assert removed == 0 if waits else 0 <= removed <= 2

    # Hashing.

    @rule(revisions_back=revision_offsets)
    def hash(self, revisions_back: int) -> None:
        revision = self.model.revision - revisions_back
        expected = self.expected_hash(revision)
        if expected is not None:
            assert self.stack.hash(revision) == expected

    @precondition(lambda self: self.hashing is None)
    @rule(revisions_back=revision_offsets)
    def start_hash(self, revisions_back: int) -> None:
        revision = self.model.revision - revisions_back
        expected = self.expected_hash(revision)
        if expected is not None:
            self.hashing = self.stack.store.hash(revision), expected

    @precondition(lambda self: self.hashing is not None)
    @rule()
    def end_hash(self) -> None:
        assert self.hashing is not None
        hashing, expected = self.hashing
        assert run_to_completion(hashing) == expected
        self.hashing = None

    def abandon_hash(self) -> None:
        self.hashing = None  # dropping the generator cancels the hash

    def expected_hash(self, revision: int) -> tuple[int, int, int] | None:
        model = self.model
        if 0 < revision < model.compact_revision:
            assert error_type(lambda: self.stack.store.hash(revision)) is CompactedError
            return None
        at = revision if revision > 0 else model.revision
        return (model.hash(at), model.compact_revision, at)

    # Reading.

    @rule(key=keys, end=ends, revisions_back=revision_offsets, limit=st.integers(0, 4))
    def read(self, key: bytes, end: bytes | None, revisions_back: int, limit: int) -> None:
        self.check_range(self.stack.store, key, end, self.model.revision - revisions_back, [], limit)

    @rule(key=keys, end=ends)
    def read_the_future(self, key: bytes, end: bytes | None) -> None:
        revision = self.model.revision + 1
        assert error_type(lambda: self.stack.store.range(key, end, revision)) is FutureRevisionError
        assert error_type(lambda: self.stack.store.count(key, end, revision)) is FutureRevisionError
        assert error_type(lambda: self.stack.store.hash(revision)) is FutureRevisionError

    def check_range(
        self,
        view: Any,
        key: bytes,
        end: bytes | None,
        revision: int,
        own_changes: list[Record],
        limit: int = 0,
    ) -> None:
        if 0 < revision < self.model.compact_revision:
            assert error_type(lambda: view.range(key, end, revision, limit)) is CompactedError
            assert error_type(lambda: view.count(key, end, revision)) is CompactedError
            return
        at = revision if revision > 0 else self.model.revision + bool(own_changes)
        expected = self.model.range(key, end, at, own_changes)
        records, count = view.range(key, end, revision, limit)
        assert records == (expected[:limit] if limit else expected)
        assert count == len(expected) == view.count(key, end, revision)

    @invariant()
    def revisions(self) -> None:
        store = self.stack.store
        assert (store.revision, store.compact_revision) == (self.model.revision, self.model.compact_revision)
        self.check_range(store, b"\0", b"", 0, [])
        for key in KEYS:
            records, _ = store.range(key, None)
            item = KeyValue.FromString(records[0]) if records else KeyValue()
            for field in ("version", "create_revision", "mod_revision"):
                assert store.number(key, field) == getattr(item, field)

    def check_everything(self) -> None:
        """Compare every readable revision with the model."""
        self.revisions()
        for revision in range(max(1, self.model.compact_revision), self.model.revision + 1):
            self.check_range(self.stack.store, b"\0", b"", revision, [])
        assert self.stack.hash() == self.expected_hash(0)


def error_type(call: Any) -> type[EtcdError] | None:
    """Return the type of the error that a call raises, if any."""
    try:
        call()
    except EtcdError as error:
        return type(error)
    return None


class LMDBMachine(StoreMachine):
    """The same operations over LMDB, which can also be closed and reopened."""

    def backend(self) -> IBackend:
        self.directory = tempfile.mkdtemp()
        return LMDBBackend(self.directory)

    @rule()
    def reopen(self) -> None:
        """Simulate a process exit by closing and reopening the backend."""
        self.abandon_hash()
        self.stack.write_buffer.close()
        self.stack.backend.close()
        self.stack.backend = LMDBBackend(self.directory)
        self.stack.start()
        self.model = self.durable_model.copy()
        self.sealed_model = self.durable_model
        self.resume()

    def teardown(self) -> None:
        try:
            super().teardown()
        finally:
            shutil.rmtree(self.directory)


def check(machine: type[StoreMachine], examples: int, steps: int) -> None:
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=examples,
            stateful_step_count=steps,
            derandomize=True,
            database=None,
            suppress_health_check=list(HealthCheck),
        ),
    )


@extended
class ModelTests(SynchronousTestCase):
    """
    Reads, counts and hashes match the model at every readable revision, through commits, crashes, restarts
    and partial compactions.
    """

    def test_store_matches_the_model_on_the_memory_backend(self) -> None:
        check(StoreMachine, examples=80 if LONG else 40, steps=40)

    def test_store_matches_the_model_on_lmdb(self) -> None:
        check(LMDBMachine, examples=20 if LONG else 8, steps=30)
