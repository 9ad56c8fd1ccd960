"""Child services of `twistedetcd.service.EtcdService` that own threads."""

from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.util.thread_refusal import start_thread
from twistedetcd.util.thread_retry import start_or_retry
from twistedetcd.util.timer import Timer
from twistedetcd.util.waiters import Waiters


class ThreadPoolService(Service):
    """
    A single-use pool of daemon threads; ``in_flight`` counts its unfinished jobs.

    Clients wait for the handoff of every WAL fsync, so this uses a bare queue: Twisted's ``ThreadPool`` runs
    its bookkeeping in the worker, which then holds the GIL just when the reactor wakes up for the result.

    The first thread starts with the pool, so that the member can commit and stop while the system refuses
    threads.  The others start when jobs need them, and a job whose thread is refused stays in the queue.
    """

    def __init__(self, reactor: Any, name: str, threads: int = 1) -> None:
        self.setName(name)
        self.in_flight = 0
        self._reactor = reactor
        self._job_queue: SimpleQueue[tuple[Callable[[], Any], Deferred[Any]] | None] = SimpleQueue()
        self._threads: list[Thread] = []
        self._threads_max = threads
        self._retry_timer = Timer(reactor)
        self._job_end_waiters: Waiters[None] = Waiters()

    def startService(self) -> None:
        """Raise `OSError` if the system refuses the first thread."""
        super().startService()
        self._start_threads(1)

    def stopService(self) -> Any:
        """Block until the queued jobs have run.  Fires after their callbacks, which may close files."""
        super().stopService()
        self.join()
        delivered: Deferred[None] = Deferred()
        self._reactor.callFromThread(delivered.callback, None)
        return delivered

    def join(self) -> None:
        """Block until the queued jobs have run.  A running pool starts new threads for later jobs."""
        self._retry_timer.stop()
        if not self._threads:  # The system may have refused all threads since the last join.
            self._job_queue.put(None)
            self._run_queued_jobs()
        for _ in self._threads:
            self._job_queue.put(None)
        while self._threads:
            self._threads.pop().join()

    def when_job_ends(self) -> Deferred[None]:
        """Return a Deferred that fires once the callbacks of the next job to end have run."""
        return self._job_end_waiters.wait()

    def run(self, work: Callable[[], Any]) -> Deferred[Any]:
        """Run ``work`` in a thread and return its result."""
        done: Deferred[Any] = Deferred()
        self.in_flight += 1
        self._start_threads_for_jobs()
        self._job_queue.put((work, done))
        return done

    def _start_threads_for_jobs(self) -> None:
        needed = min(self.in_flight, self._threads_max)
        if len(self._threads) < needed and self.running and not self._retry_timer.is_pending:
            # Retry for ``needed`` threads even after these jobs end, so that a long shortage warns only once.
            start_or_retry(self._retry_timer, partial(self._start_threads, needed))

    def _start_threads(self, count_min: int) -> None:
        """Start threads until each job has one, as far as the pool allows, and there are ``count_min``."""
        while len(self._threads) < max(count_min, min(self.in_flight, self._threads_max)):
            thread = Thread(target=self._run_queued_jobs, name=f"twistedetcd {self.name}", daemon=True)
            start_thread(thread)
            self._threads.append(thread)

    def _run_queued_jobs(self) -> None:
        for work, done in iter(self._job_queue.get, None):
            try:
                result = work()
            except BaseException:
                result = Failure()
            self._reactor.callFromThread(self._on_job_finished, done, result)
            del work, done, result  # an idle thread must not keep a large batch alive

    def _on_job_finished(self, done: Deferred[Any], result: Any) -> None:
        self.in_flight -= 1
        done.callback(result)  # a Failure runs the errbacks
        if self._job_end_waiters:
            self._job_end_waiters.notify(None)


class TracingService(ThreadPoolService):
    """The thread that exports the spans recorded by ``interceptor``.  Stopping it flushes them."""

    def __init__(self, reactor: Any, config: Config) -> None:
        super().__init__(reactor, "span sender")
        try:
            from twistedetcd.api.interceptors.spans import SpanQueue, TraceCollectorClient
            from twistedetcd.api.interceptors.tracing import Tracing, build_tracer
        except ModuleNotFoundError as error:
            message = (
                "--enable-distributed-tracing needs OpenTelemetry: pip install '.[tracing]' in a checkout"
            )
            raise MemberError(message) from error
        self._span_collector = TraceCollectorClient(config.distributed_tracing_address)
        self._span_queue = SpanQueue(self._span_collector.export, reactor, self.run)
        self.interceptor = Tracing(build_tracer(config, self._span_queue))

    def stopService(self) -> Deferred[None]:
        return self._span_queue.finish().addBoth(self._close_exporter)

    def _close_exporter(self, result: Any) -> Any:
        self._span_queue.close()
        self._span_collector.close()
        super().stopService()
        return result
