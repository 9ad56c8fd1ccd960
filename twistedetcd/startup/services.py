"""Child services of `twistedetcd.service.EtcdService` that own threads."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from threading import Thread
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from twistedetcd.config import Config
from twistedetcd.errors import MemberError


def run_detached(reactor: Any, work: Callable[[], Any]) -> Deferred[Any]:
    """Run work that may hang in a thread that no shutdown waits for.  Cancelling discards its result."""
    done: Deferred[Any] = Deferred()

    def run() -> None:
        try:
            reactor.callFromThread(done.callback, work())
        except Exception:
            reactor.callFromThread(done.errback, Failure())

    Thread(target=run, name="twistedetcd detached", daemon=True).start()
    return done


class ThreadPoolService(Service):
    """A single-use pool of daemon threads; ``in_flight`` counts its unfinished jobs."""

    def __init__(self, reactor: Any, name: str, threads: int = 1) -> None:
        self.setName(name)
        self.in_flight = 0
        self._reactor = reactor
        self._pool = ThreadPool(minthreads=0, maxthreads=threads, name=f"twistedetcd {name}")
        self._pool.threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]

    def startService(self) -> None:
        super().startService()
        self._pool.start()

    def stopService(self) -> Any:
        super().stopService()
        self._pool.stop()

    def run(self, work: Callable[[], Any]) -> Deferred[Any]:
        """Run ``work`` in a thread and return its result."""
        self.in_flight += 1
        return deferToThreadPool(self._reactor, self._pool, work).addBoth(self._finished)

    def _finished(self, result: Any) -> Any:
        self.in_flight -= 1
        return result


class TracingService(ThreadPoolService):
    """The thread that exports the spans recorded by ``interceptor``.  Stopping it flushes them."""

    def __init__(self, reactor: Any, config: Config) -> None:
        super().__init__(reactor, "span sender")
        try:
            from twistedetcd.api.interceptors.spans import Collector, SpanQueue
            from twistedetcd.api.interceptors.tracing import Tracing, tracer_of
        except ModuleNotFoundError as error:
            what = "--enable-distributed-tracing needs OpenTelemetry: pip install '.[tracing]' in a checkout"
            raise MemberError(what) from error
        self._collector = Collector(config.distributed_tracing_address)
        self._spans = SpanQueue(self._collector.export, reactor, self.run)
        self.interceptor = Tracing(tracer_of(config, self._spans))

    def stopService(self) -> Deferred[None]:
        return self._spans.finish().addBoth(self._close)

    def _close(self, result: Any) -> Any:
        self._spans.close()
        self._collector.close()
        super().stopService()
        return result
