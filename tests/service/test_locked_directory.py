"""`EtcdService` waits for a data directory that is locked."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from functools import partial
from threading import Event
from typing import Any

from twisted.internet.defer import CancelledError, inlineCallbacks
from twisted.internet.task import deferLater
from twisted.logger import formatEvent
from twisted.python.failure import Failure

from tests.logs import captured_logs
from tests.service.support import (
    ServiceCase,
    put,
    reactor,
)
from tests.service.test_reopening import AutoCase, until
from tests.tiers import extended
from twistedetcd.errors import (
    MemberError,
    StoppedError,
)
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.service import EtcdService
from twistedetcd.startup import member_start
from twistedetcd.startup.lifecycle import State
from twistedetcd.startup.services import ThreadPoolService
from twistedetcd.startup.volume import DirectoryChangedError
from twistedetcd.wal import segments
from twistedetcd.wal.factory import SegmentsFactory

HANG_SECONDS = 30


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


class SlowThreadTests(AutoCase):
    """A member keeps its directory locked until its threads have finished, because they change files."""

    def setUp(self) -> None:
        super().setUp()
        self.may_finish = Event()
        self.addCleanup(self.may_finish.set)
        self.locked_at_job_ends: list[bool] = []

    def is_locked(self, etcd: EtcdService) -> bool:
        try:
            SegmentsFactory().check_free(LocalFiles(), self.data_of(etcd).wal)
        except MemberError:
            return True
        return False

    def slow_job(self, etcd: EtcdService) -> None:
        self.may_finish.wait(HANG_SECONDS)
        self.locked_at_job_ends.append(self.is_locked(etcd))

    def pool(self, etcd: EtcdService, name: str) -> ThreadPoolService:
        return etcd._slot.resources.services.getServiceNamed(name)

    async def finish_job_after_close_began(self, etcd: EtcdService) -> None:
        """Only the reactor lets the job end, so a wait that blocks the reactor fails the test."""
        await until(lambda: etcd._slot.opened is None)
        self.assertEqual([], self.locked_at_job_ends)
        self.may_finish.set()

    async def test_stop_holds_the_lock_for_a_job_and_its_successor_without_blocking_the_reactor(self) -> None:
        etcd = await self.started()
        job = partial(self.slow_job, etcd)
        writer = self.pool(etcd, "writer")
        self.pool(etcd, "worker").run(job).addCallback(lambda _: writer.run(job))
        stopped = etcd.stopService()
        await self.finish_job_after_close_began(etcd)
        await stopped
        self.assertEqual([True, True], self.locked_at_job_ends)
        self.assertFalse(self.is_locked(etcd))

    async def test_cancelled_stop_holds_the_lock_for_a_job_and_reports_the_cancellation(self) -> None:
        etcd = await self.started()
        worker = self.pool(etcd, "worker")
        worker.run(partial(self.slow_job, etcd))
        join = worker.join
        self.patch(worker, "join", lambda: (self.may_finish.set(), join()))
        stopped = etcd.stopService()
        await until(lambda: etcd._slot.opened is None)
        stopped.cancel()
        await self.assertFailure(stopped, CancelledError)
        self.assertEqual([True], self.locked_at_job_ends)
        self.assertFalse(self.is_locked(etcd))

    async def test_stop_during_the_start_holds_the_lock_for_a_job(self) -> None:
        etcd = self.build()
        etcd.startService()
        self.assertIs(State.STARTING, etcd._lifecycle.state)
        self.pool(etcd, "worker").run(partial(self.slow_job, etcd))
        stopped = etcd.stopService()
        await self.finish_job_after_close_began(etcd)
        await stopped
        self.assertEqual([True], self.locked_at_job_ends)

    @extended
    async def test_member_that_reopens_holds_the_lock_for_a_job(self) -> None:
        [etcd] = await self.start_seeds(1)
        self.pool(etcd, "worker").run(partial(self.slow_job, etcd))
        etcd.member.failed(Failure(DirectoryChangedError("the directory has changed")))
        await self.finish_job_after_close_began(etcd)
        await etcd.ready
        self.assertEqual([True], self.locked_at_job_ends)

    def test_failed_start_holds_the_lock_for_a_job_and_then_releases_it(self) -> None:
        etcd = self.build()

        def fail_with_a_job_running(step: str) -> None:
            worker = self.pool(etcd, "worker")
            worker.run(partial(self.slow_job, etcd))
            join = worker.join
            self.patch(worker, "join", lambda: (self.may_finish.set(), join()))
            raise MemberError("the start fails")

        etcd.on_waiting = fail_with_a_job_running
        self.assertRaises(MemberError, etcd.startService)
        self.assertEqual([True], self.locked_at_job_ends)
        self.assert_nothing_left()

    async def test_stop_interrupts_the_preallocation_of_a_segment(self) -> None:
        interrupted = []

        def write_zeros(file: Any, start: int, end: int, is_stopped: Callable[[], bool]) -> None:
            self.may_finish.wait(HANG_SECONDS)
            interrupted.append(is_stopped())

        etcd = self.build()
        # The start has created the WAL, and its first write begins the preallocation.
        etcd.on_waiting = lambda step: self.patch(segments, "write_zeros", write_zeros)
        etcd.startService()
        await etcd.ready
        stopped = etcd.stopService()
        await self.finish_job_after_close_began(etcd)
        await stopped
        self.assertEqual({True}, set(interrupted))
