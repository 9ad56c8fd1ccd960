"""Syncs a file in a thread while its writer continues, which halves the time to fill a new store."""

from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

UNSYNCED_WRITES_MAX = 4
"""Bounds the dirty pages, for which the WAL's fsyncs may have to wait."""


class BackgroundSync:
    """
    Runs one sync after each write, without waiting for it. Its methods block.

    Every sync's error is raised, because the kernel reports a lost page only once.
    """

    def __init__(self, sync: Callable[[], None]) -> None:
        self._sync = sync
        self._thread = ThreadPoolExecutor(1, "twistedetcd bulk load")
        self._running: deque[Future[None]] = deque()

    def after_write(self) -> None:
        """Begin a sync, and wait if too many are unfinished."""
        try:
            self._running.append(self._thread.submit(self._sync))
        except RuntimeError:
            # The system has refused the thread, but the executor has queued the sync.  A later thread would
            # run that sync and lose its error.  So close the executor, which sends all later syncs here too.
            self.close()
            self._sync()
        if len(self._running) > UNSYNCED_WRITES_MAX:
            self._running.popleft().result()

    def finish(self) -> None:
        """Wait until everything that was written is durable."""
        self.close()
        while self._running:
            self._running.popleft().result()

    def close(self) -> None:
        """End the thread, after which the file may be closed."""
        self._thread.shutdown()
