"""`EtcdService` waits for a data directory that is locked."""

from __future__ import annotations

import os
import shutil
from typing import Any

from twisted.internet.defer import inlineCallbacks
from twisted.internet.task import deferLater
from twisted.logger import formatEvent
from twisted.python.failure import Failure

from tests.logs import captured_logs
from tests.service.support import (
    ServiceCase,
    put,
    reactor,
)
from twistedetcd.errors import (
    MemberError,
    StoppedError,
)
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.startup import member_start


class LockedDataDirectoryTests(ServiceCase):
    """A data directory belongs to one member at a time; the next one waits for it."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(member_start, "DATA_LOCK_POLL_SECONDS", 0.01)

    @inlineCallbacks
    def start_waiting(self, *flags: str, **more: Any) -> Any:
        """Start a member, and check that it logs once that it is waiting for the data directory."""
        etcd = self.build(*flags, **more)
        with captured_logs() as events:
            etcd.startService()
            yield deferLater(reactor, 0.05)
        self.assertFalse(etcd.ready.called)
        [logged] = [text for text in map(formatEvent, events) if "still in use" in text]
        self.assertRegex(logged, "^data directory is still in use; waiting: .*/member/.* in use by ")
        return etcd

    @inlineCallbacks
    def test_waiting_member_starts_with_all_data_once_the_directory_is_unlocked(self) -> Any:
        first = yield self.started()
        for number, backend in enumerate(("lmdb", "memory", "lmdb")):
            yield put(first, b"k%d" % number)
            second = yield self.start_waiting(f"--backend={backend}")
            yield first.stopService()
            yield second.ready
            self.assertEqual(number + 1, second.member.store.count(b"k", b"l"))
            first = second

    @inlineCallbacks
    def test_member_waits_if_only_the_backend_is_locked(self) -> Any:
        snap = os.path.join(self.directory, "member", "snap")
        os.makedirs(snap)
        held = open_backend("lmdb", snap)
        etcd = yield self.start_waiting()
        held.close()
        yield etcd.ready

    @inlineCallbacks
    def test_member_waiting_for_the_lock_can_be_stopped_and_restarted(self) -> Any:
        first = yield self.started()
        failures: list[Failure] = []
        second = yield self.start_waiting(on_fatal=failures.append)
        ready = second.ready
        yield second.stopService()
        yield self.assertFailure(ready, StoppedError)
        self.assertEqual([], failures)
        yield first.stopService()
        self.assert_nothing_left()
        second.startService()
        yield second.ready

    @inlineCallbacks
    def test_members_waiting_for_the_same_directory_start_one_at_a_time(self) -> Any:
        first = yield self.started()
        others = [(yield self.start_waiting()), (yield self.start_waiting())]
        yield first.stopService()
        while others:
            while not any(etcd.ready.called for etcd in others):
                yield deferLater(reactor, 0.01)
            [serves] = [etcd for etcd in others if etcd.ready.called]
            others.remove(serves)
            yield serves.stopService()

    @inlineCallbacks
    def test_startup_error_after_waiting_for_the_lock_is_reported(self) -> Any:
        first = yield self.started()
        yield put(first, b"a")
        failures: list[Failure] = []
        second = yield self.start_waiting(on_fatal=failures.append)
        shutil.rmtree(os.path.join(self.directory, "member", "wal"))
        yield first.stopService()
        yield self.assertFailure(second.ready, MemberError)
        self.assertRegex(failures[0].getErrorMessage(), "snap holds a store, but .*wal holds no WAL")
