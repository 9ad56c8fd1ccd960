"""A private reactor in a daemon thread, and the jobs that other threads run on it."""

import os
import sys
import threading  # not its names, which gevent and eventlet may replace later
import time
from collections import deque
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, NoReturn

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from twistedetcd.bridge.forks import pausable_threads
from twistedetcd.bridge.logs import forward_logs_to_logging, is_background_thread
from twistedetcd.client.waiting import current_thread_id, refuse_pickling
from twistedetcd.errors import (
    CallTimeoutError,
    ClientClosedError,
    Code,
    EtcdError,
    UnansweredError,
    UnsentError,
)
from twistedetcd.util.green import NEEDS_REAL_THREADS_MESSAGE, green_thread_library
from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import ThreadRefusedError, start_thread

USED_AFTER_FORK_MESSAGE = "this object belongs to the parent process: create a new one after the fork"
USED_AT_EXIT_MESSAGE = "the interpreter is exiting and has stopped the client's thread: use atexit instead"
CANNOT_WAIT_MESSAGE = "a finalizer or log handler cannot wait for etcd in one of twistedetcd's own threads"
_TIMER_DELAY_SECONDS = 0.1
"""Lets a caller's own timeout come first, because a reactor spins for the last millisecond before a timer."""
_TIMER_SECONDS_MAX = 2**31 // 1000
"""``poll`` cannot wait for longer."""


def raise_timeout(seconds: float) -> NoReturn:
    raise CallTimeoutError(f"waiting for etcd timed out after {seconds:g} s")


class ReactorThread:
    """
    A reactor that is not installed globally, and the thread that runs it.

    Args:
        runs_member: Whether it runs a member, which starts real threads when it needs them.

    Attributes:
        reactor: The reactor.
        is_greenlet: Whether gevent or eventlet runs the thread as a greenlet.
        running_jobs: The jobs that have started but not finished.
        finished: Completes when the reactor has stopped and released its resources.
    """

    _log = Logger()
    __reduce__ = refuse_pickling

    def __init__(self, runs_member: bool = False) -> None:
        if sys.is_finalizing():  # neither an import nor the start of a thread would work
            raise ClientClosedError(USED_AT_EXIT_MESSAGE)
        from twistedetcd.bridge import reactors  # importing any of Twisted's reactors loads TLS

        self._runs_member = runs_member
        forward_logs_to_logging()
        self.is_greenlet = green_thread_library() is not None
        self.reactor: Any = reactors.GreenReactor() if self.is_greenlet else reactors.NativeReactor()
        self.running_jobs: set[ReactorJob[Any]] = set()
        self.finished: Future[None] = Future()
        self.finished.set_running_or_notify_cancel()  # a waiter that is cancelled must not cancel it
        self._owner_pid = os.getpid()
        self._submitted_calls: deque[Callable[[], object]] = deque()
        self._pauses: deque[Callable[[], object]] = deque()
        self._has_reactor_stopped = False
        self._run_count = 0
        self._run_count_at_wakeup = -1
        self._is_stopping = False
        self._cleanup_failure: Failure | None = None
        self._os_thread = threading.Thread(target=self._run_reactor, name="twistedetcd reactor", daemon=True)
        try:
            start_thread(self._os_thread)
        except ThreadRefusedError:
            # This closes the pipe.  A caller that retries could use up its descriptors before a collection.
            self.reactor.removeReader(self.reactor.waker)
            self.reactor.waker = None
            raise
        if not (runs_member or self.is_greenlet):  # A member has other threads too.
            pausable_threads.add(self._submit_pause)

    @property
    def is_in_forked_child(self) -> bool:
        """Whether this is a forked child, in which the thread does not exist."""
        return self._owner_pid != os.getpid()

    @property
    def can_be_waited_for(self) -> bool:
        """Whether the thread can make progress while the caller waits."""
        return self._runs_beside_caller and not self.has_lost_real_threads

    @property
    def _runs_beside_caller(self) -> bool:
        return not (self.is_in_forked_child or sys.is_finalizing() or is_background_thread())

    @property
    def has_lost_real_threads(self) -> bool:
        """Whether it runs a member in a process that gevent or eventlet has patched since."""
        return self._runs_member and green_thread_library() is not None

    @property
    def shares_callers_os_thread(self) -> bool:
        """Whether the thread is a greenlet beside the caller's."""
        return self._os_thread.native_id == threading.get_native_id()

    def submit(self, function: Callable[[], object]) -> bool:
        """
        Call a function in the thread, in order of submission.  Return false if the thread is gone.

        This takes no lock, because a finalizer or signal handler may interrupt it and then wait for a job.
        """
        if self.is_in_forked_child or sys.is_finalizing():
            return False
        self._submitted_calls.append(function)
        if self._has_reactor_stopped:
            try:
                self._submitted_calls.remove(function)
            except ValueError:  # the thread's last run took it
                return True
            return False
        # One wake-up serves all that is submitted before the next run.  It is recorded only once it is sent.
        if (run_count := self._run_count) != self._run_count_at_wakeup:
            self.reactor.callFromThread(self._run_submitted_calls)
            self._run_count_at_wakeup = run_count
        return True

    def _submit_pause(self, pause: Callable[[], object]) -> bool:
        return self.can_be_waited_for and self.submit(partial(self._queue_pause, pause))

    def _queue_pause(self, pause: Callable[[], object]) -> None:
        self._pauses.append(pause)
        if len(self._pauses) == 1:
            self.reactor.callLater(0, self._run_next_pause)

    def _run_next_pause(self) -> None:
        # One in each turn.  Otherwise each step of a call would wait for the forks of all threads.
        self._pauses.popleft()()
        if self._pauses:
            self.reactor.callLater(0, self._run_next_pause)

    def _run_submitted_calls(self) -> None:
        self._run_count += 1
        for _ in range(len(self._submitted_calls)):
            try:
                function = self._submitted_calls.popleft()
            except IndexError:  # the reactor has stopped, and a submitter took its call back
                return
            try:
                function()
            except Exception:
                self._log.failure("unexpected error in the etcd client's thread")

    def add_to_callback_batch[ResultT](
        self, deliver: Callable[[Any, list[ResultT]], None], target: object, item: ResultT
    ) -> None:
        """Add ``item`` to a batch; ``deliver(target, items)`` is called once per reactor iteration."""
        self.reactor.pending_callback_batches.setdefault((deliver, target), []).append(item)

    def stop(self, cleanup: Callable[[], object] = lambda: None) -> None:
        """Stop the thread once ``cleanup``, which may return a Deferred, is done.  Idempotent."""
        self.submit(partial(self._run_cleanup_and_stop_reactor, cleanup))

    def _run_cleanup_and_stop_reactor(self, cleanup: Callable[[], object]) -> None:
        def on_cleanup_finished(result: object) -> None:
            self._cleanup_failure = result if isinstance(result, Failure) else None
            self.reactor.stop()

        if not self._is_stopping:
            self._is_stopping = True
            maybeDeferred(cleanup).addBoth(on_cleanup_finished)

    def join(self) -> None:
        """Wait until the thread has stopped, and raise the error of its cleanup, if any."""
        self.finished.result()
        self._os_thread.join()

    def poll_until_finished(self, seconds_max: float) -> None:
        """Wait a limited time for the thread to stop, without the locks that a monkey patch replaces."""
        if self._runs_beside_caller:
            deadline = time.monotonic() + seconds_max
            while not self.finished.done() and time.monotonic() < deadline:
                time.sleep(0.01)

    def _run_reactor(self) -> None:
        self.reactor.thread_id = current_thread_id()
        self.reactor.run(installSignalHandlers=False)
        pausable_threads.discard(self._submit_pause)
        self._has_reactor_stopped = True
        self.reactor.waker = None  # closes its pipe
        self._run_submitted_calls()
        for pause in self._pauses:
            pause()
        for job in list(self.running_jobs):
            job.finish(Failure(ClientClosedError()))
        self.reactor.run_batched_callbacks()
        if self._cleanup_failure is None:
            self.finished.set_result(None)
        else:
            self.finished.set_exception(self._cleanup_failure.value)


class ReactorJob[ResultT]:
    """
    A call that another thread makes on a `ReactorThread`.

    Args:
        thread: Runs the call.
        function: Returns a Deferred or a coroutine.
        undo: Releases a result that the caller never takes, because it cancelled too late to prevent it.
    """

    _function_deferred: Deferred[Any] | None = None
    _result_or_failure: ResultT | Failure
    _is_detached = False

    def __init__(
        self,
        thread: ReactorThread,
        function: Callable[[], Awaitable[ResultT]],
        undo: Callable[[ResultT], object] | None = None,
    ) -> None:
        self.thread = thread
        self._async_function = function
        self._undo_result_callback = undo

    def start(self, notify: Callable[[], object], timeout: float | None = None) -> None:
        """
        Start the call.

        Args:
            notify: Called in the reactor's thread once `result` is available.
            timeout: Soon after these seconds, the reactor cancels the call with `CallTimeoutError`.

        Raises:
            EtcdError: The thread is gone, or waiting for it could deadlock.
        """
        self._completion_callback = notify
        self._timeout = timeout
        if self.thread.has_lost_real_threads:
            raise UnsentError(NEEDS_REAL_THREADS_MESSAGE)
        # The garbage collector runs finalizers in any thread, including those that this call needs.
        self._is_detached = is_background_thread()
        if self._is_detached and self._undo_result_callback is not None:
            raise UnsentError(f"{CANNOT_WAIT_MESSAGE}; the call was not made")
        if not self.thread.submit(self._start_function_in_reactor):
            if sys.is_finalizing():
                raise ClientClosedError(USED_AT_EXIT_MESSAGE)
            raise ClientClosedError(USED_AFTER_FORK_MESSAGE if self.thread.is_in_forked_child else None)
        if self._is_detached:  # a lock must be released even so
            raise UnansweredError(f"{CANNOT_WAIT_MESSAGE}; the call continues in the background")

    def _start_function_in_reactor(self) -> None:
        self.thread.running_jobs.add(self)
        self._function_deferred = maybeDeferred(self._async_function)
        if (timeout := self._timeout) and 0 < timeout < _TIMER_SECONDS_MAX:
            seconds = timeout + _TIMER_DELAY_SECONDS
            self._function_deferred.addTimeout(
                seconds, self.thread.reactor, lambda *_: raise_timeout(timeout)
            )
        self._function_deferred.addBoth(self.finish)

    def finish(self, outcome: ResultT | Failure) -> None:
        """Record the outcome and notify the caller."""
        if self in self.thread.running_jobs:
            self.thread.running_jobs.remove(self)
            self._result_or_failure = outcome
            self._completion_callback()

    def result(self) -> ResultT:
        """Return the result of the finished call, or raise its error."""
        outcome = self._result_or_failure
        if isinstance(outcome, Failure):
            error = outcome.value
            is_deadline = isinstance(error, EtcdError) and error.code is Code.DEADLINE_EXCEEDED
            if is_deadline and not isinstance(error, CallTimeoutError):
                raise CallTimeoutError(str(error)) from error
            outcome.raiseException()
        return outcome

    def cancel(self) -> None:
        """Cancel the call. If it succeeds anyway, release its result with the job's ``undo`` callback."""
        if not self._is_detached:
            self.thread.submit(self._cancel_in_reactor)

    def make_cleanup_job(self) -> ReactorJob[None] | None:
        """Return a job that a blocking caller waits for after `cancel`, in case its process then ends."""
        return None

    def _cancel_in_reactor(self) -> None:
        if self._function_deferred is not None:
            self._function_deferred.cancel()
            self._function_deferred.addCallback(self._undo_unclaimed_result)

    def _undo_unclaimed_result(self, _: object) -> None:
        if self._undo_result_callback is not None and not isinstance(self._result_or_failure, Failure):
            self._undo_result_callback(self._result_or_failure)
