"""
Bounded buffers between the threads that log and the destinations, any of which can block.

Each destination has its own buffer and writer thread.  A full buffer drops its oldest lines, so the last ones
before an exit, which include a fatal message, are always kept.
"""

import os
import select
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from threading import Condition, Thread, current_thread
from typing import Any

from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.thread_refusal import start_thread

BUFFER_BYTES_MAX = 4 * 1024 * 1024
EXIT_FLUSH_SECONDS = 5.0
"""How long a blocked destination may delay the exit."""
_LAST_LINE_WAIT_SECONDS = 0.5
_FAST_WRITE_SECONDS_MAX = 0.002

dropped_line_counts: Counter[str] = Counter()
"""The number of lines that this process has dropped, by destination."""

_running_log_buffers: set[LogBuffer[Any]] = set()
_log = Logger()


class LogBuffer[LineT]:
    """
    The lines on their way to one destination.  Any thread may call any method.

    Lines are written directly until `start`, because a thread would not survive twistd's fork.

    Args:
        name: The destination's name in metrics and messages.
        write: Writes lines to the destination.  It may block; if it raises, they count as dropped.
        make_drop_notice: Returns a line that marks the place of that many dropped lines.
        close: Closes the destination after its last write.
    """

    def __init__(
        self,
        name: str,
        write: Callable[[Sequence[LineT]], object],
        make_drop_notice: Callable[[int], LineT] | None = None,
        close: Callable[[], object] = lambda: None,
    ) -> None:
        self._destination_name = name
        self._write_lines = write
        self._make_drop_notice = make_drop_notice
        self._close_destination = close
        self._queue_condition = Condition()  # reentrant, since signal handlers and finalizers log too
        self._queued_lines: deque[tuple[LineT, int]] = deque()
        self._queued_bytes = 0
        self._in_flight_line_count = 0  # lines that the thread has taken
        self._last_write_duration_seconds = 0.0  # duration of the last write
        self._drop_count_since_notice = 0  # dropped since the last gap line
        self._drop_count_since_recovery = 0  # dropped since the last recovery
        self._writer_thread: Thread | None = None
        self._is_closed = False
        self._exit_flush_deadline: float | None = None

    def start(self) -> None:
        """Start the writer thread.  If that raises `OSError`, lines are still written directly."""
        dropped_line_counts[self._destination_name] += 0
        thread = Thread(target=self._run_writer_thread, name="twistedetcd log", daemon=True)
        start_thread(thread)
        self._writer_thread = thread
        _running_log_buffers.add(self)

    def put(self, line: LineT, size_bytes: int, wait_seconds: float = 0.0) -> None:
        """Queue a line.  Wait at most ``wait_seconds`` for its write, and only if the destination is fast."""
        if self._writer_thread is None:
            self._write_lines([line])
            return
        with self._queue_condition:
            was_idle = self._has_written_all_lines()
            self._queued_lines.append((line, size_bytes))
            self._queued_bytes += size_bytes
            dropped = 0
            while self._queued_bytes > BUFFER_BYTES_MAX and len(self._queued_lines) > 1:
                self._pop_oldest_line()
                dropped += 1
            self._queue_condition.notify_all()
            is_first = self._record_dropped_lines(dropped)
        if is_first:
            self._report_dropped_lines("it does not accept them fast enough")
        if self._exit_flush_deadline is not None:
            # Another destination may have used up the time.
            self.flush(
                max(self._exit_flush_deadline - time.monotonic(), _LAST_LINE_WAIT_SECONDS if was_idle else 0)
            )
        elif wait_seconds and was_idle and self._last_write_duration_seconds < _FAST_WRITE_SECONDS_MAX:
            self.flush(wait_seconds)

    def flush(self, timeout_seconds: float) -> bool:
        """Wait until no line is left to write; return `False` after the timeout."""
        if current_thread() is self._writer_thread:
            return False
        with self._queue_condition:
            return self._queue_condition.wait_for(self._has_written_all_lines, timeout_seconds)

    def finish(self, deadline: float) -> None:
        """Flush now and after each further line, until the `time.monotonic` deadline of the first call."""
        if self._exit_flush_deadline is None:
            self._exit_flush_deadline = deadline
        self.flush(self._exit_flush_deadline - time.monotonic())

    def close(self, timeout_seconds: float) -> None:
        """Write what the destination accepts within the timeout, report the rest, and end the thread."""
        _running_log_buffers.discard(self)
        is_flushed = self.flush(timeout_seconds)
        with self._queue_condition:
            self._is_closed = True
            self._record_dropped_lines(len(self._queued_lines) + self._in_flight_line_count)
            self._queued_lines.clear()
            self._queue_condition.notify_all()
            lost, self._drop_count_since_recovery = self._drop_count_since_recovery, 0
        if lost:
            log_event(
                _log.error,
                "closed a log with dropped lines",
                destination=self._destination_name,
                dropped=lost,
            )
        if is_flushed and self._writer_thread is not None:
            self._writer_thread.join(timeout_seconds)

    def _has_written_all_lines(self) -> bool:
        return not self._queued_lines and not self._in_flight_line_count

    def _pop_oldest_line(self) -> tuple[LineT, int]:
        line, size = self._queued_lines.popleft()
        self._queued_bytes -= size
        return line, size

    def _record_dropped_lines(self, count: int) -> bool:
        """Return whether these are the first dropped lines since the last recovery."""
        is_first = bool(count) and not self._drop_count_since_recovery
        dropped_line_counts[self._destination_name] += count
        self._drop_count_since_notice += count
        self._drop_count_since_recovery += count
        return is_first

    def _report_dropped_lines(self, reason: str) -> None:
        log_event(
            _log.error,
            "dropping lines for a log destination",
            destination=self._destination_name,
            error=reason,
        )

    def _run_writer_thread(self) -> None:
        while batch := self._wait_for_line_batch():
            self._write_line_batch(batch)
            with self._queue_condition:
                self._in_flight_line_count = 0
                self._queue_condition.notify_all()
        try:
            self._close_destination()
        except OSError as error:
            log_event(
                _log.error, "failed to close a log", destination=self._destination_name, error=str(error)
            )

    def _wait_for_line_batch(self) -> list[LineT]:
        """Wait for the next batch, which is empty once the buffer is closed."""
        with self._queue_condition:
            self._queue_condition.wait_for(lambda: self._queued_lines or self._is_closed)
            # Up to PIPE_BUF, a write does not interleave with other processes' writes to the same pipe.
            # A backlog needs larger batches, because the thread waits for the GIL after each.
            left = max(select.PIPE_BUF, self._queued_bytes // 16)
            batch: list[LineT] = []
            while self._queued_lines and (not batch or self._queued_lines[0][1] <= left):
                line, size = self._pop_oldest_line()
                batch.append(line)
                left -= size
            self._in_flight_line_count = len(batch)
            return batch

    def _write_line_batch(self, batch: list[LineT]) -> None:
        began, unmarked = time.monotonic(), self._drop_count_since_notice
        try:
            self._write_lines(
                [self._make_drop_notice(unmarked), *batch] if unmarked and self._make_drop_notice else batch
            )
        except Exception as error:  # a third party's observer may raise anything
            with self._queue_condition:
                is_first = not self._is_closed and self._record_dropped_lines(len(batch))
            if is_first:
                self._report_dropped_lines(str(error))
            return
        with self._queue_condition:
            self._last_write_duration_seconds = time.monotonic() - began
            self._drop_count_since_notice -= unmarked
            dropped = self._drop_count_since_recovery if self._queued_bytes <= BUFFER_BYTES_MAX // 2 else 0
            self._drop_count_since_recovery -= dropped
        if dropped:
            log_event(
                _log.error, "log destination recovered", destination=self._destination_name, dropped=dropped
            )


def flush_logs_before_exit() -> None:
    """Prepare for the exit: write all lines, including later ones, waiting `EXIT_FLUSH_SECONDS` in total."""
    deadline = time.monotonic() + EXIT_FLUSH_SECONDS
    for buffer in list(_running_log_buffers):
        buffer.finish(deadline)


def write_all(descriptor: int, lines: Sequence[bytes]) -> None:
    """
    Write lines to a descriptor, even one that another process has made non-blocking.

    This bypasses Python's file objects: a thread that blocks in ``sys.stderr`` holds a lock that the
    interpreter needs in order to exit.
    """
    rest = memoryview(b"".join(lines))
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            writable = select.poll()
            writable.register(descriptor, select.POLLOUT)
            writable.poll()
