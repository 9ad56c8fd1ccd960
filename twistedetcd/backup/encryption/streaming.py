"""
Turns a function that copies one file object to another, as pyrage's do, into an iterator of chunks.

The function runs in a thread of its own, which does no I/O.  That is deliberate: pyrage reports an error of
its input as a decryption error, and ignores an error of its last write.
"""

import atexit
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from io import BufferedReader, BytesIO, RawIOBase
from itertools import chain
from queue import SimpleQueue
from threading import Thread
from typing import IO, Any

from twistedetcd.util.thread_refusal import start_thread

SLICE_BYTES = 256 * 1024
"""pyrage holds the GIL, and takes about half a millisecond for this much."""

CopyFunction = Callable[[IO[bytes], IO[bytes]], None]


class ChunkReader(RawIOBase):
    """A file that cannot seek, with the content of an iterable.  Reading raises the iterable's errors."""

    def __init__(self, chunks: Iterable[bytes | memoryview]) -> None:
        self._chunks = (memoryview(chunk) for chunk in chunks if chunk)
        self._unread = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        unread = self._unread or next(self._chunks, memoryview(b""))
        size = min(len(buffer), len(unread))
        buffer[:size] = unread[:size]
        self._unread = unread[size:]
        return size


def stream_through(copy: CopyFunction, source: Iterable[bytes]) -> Generator[bytes]:
    """Yield what ``copy`` writes when it reads ``source``, and raise the errors of either unchanged."""
    chunks = filter(None, source)
    first, second = next(chunks, b""), next(chunks, b"")
    if not second and len(first) <= SLICE_BYTES:  # Most segments are not worth a thread.
        copy(BytesIO(first), output := BytesIO())
        yield output.getvalue()
    else:
        yield from _CopyThread(copy).exchange(chain((first, second), chunks))


class _CopyThread:
    """Runs a copy function in a thread.  Each input chunk gives one output chunk, so queues stay short."""

    def __init__(self, copy: CopyFunction) -> None:
        self._copy, self._written = copy, BytesIO()
        self._inputs = SimpleQueue[bytes | None]()
        """An empty chunk is the end of the input, and ``None`` abandons the work."""
        self._outputs = SimpleQueue[bytes | BaseException | None]()
        """Ends with an error, or with ``None`` for success."""
        self._thread = Thread(target=self._run, name="backup-encryption", daemon=True)

    def exchange(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Feed the chunks to the thread, and yield its output.  The thread ends if the caller stops early."""
        start_thread(self._thread)
        try:
            for _ in range(2):  # The thread has work while the caller handles a chunk.
                self._inputs.put(next(chunks, b""))
            while (output := self._outputs.get()) is not None:
                if isinstance(output, BaseException):
                    raise output
                self._inputs.put(next(chunks, b""))
                if output:
                    yield output
        finally:
            self._inputs.put(None)

    def stop(self) -> None:
        self._inputs.put(None)
        self._thread.join()

    def _run(self) -> None:
        _running.add(self)
        try:
            self._copy(BufferedReader(ChunkReader(self._read_slices()), SLICE_BYTES), self._written)
            self._send_output()
            self._outputs.put(None)
        except BaseException as error:  # A panic in Rust is no `Exception`, and must not hang the caller.
            self._outputs.put(error)
        finally:
            _running.discard(self)

    def _read_slices(self) -> Iterator[memoryview]:
        """Yield the input to the copy function, and pass on its output after each chunk."""
        while chunk := self._inputs.get():
            for start in range(0, len(chunk), SLICE_BYTES):
                time.sleep(0)  # Otherwise the reactor waits 5 ms for the GIL after each system call.
                yield memoryview(chunk)[start : start + SLICE_BYTES]
            self._send_output()
        if chunk is None:  # An ordinary end would give a valid file that lacks the rest.
            raise EOFError("the stream was abandoned")

    def _send_output(self) -> None:
        """Pass on the output since the last call.  The buffer is reused, so its old end is cut off first."""
        self._written.truncate()
        with self._written.getbuffer() as content:
            self._outputs.put(bytes(content))
        self._written.seek(0)


_running: set[_CopyThread] = set()


@atexit.register
def _stop_threads() -> None:
    """
    End the copy threads before the interpreter exits.

    Python would end a daemon thread by unwinding its stack, which aborts the process if Rust code is on it.
    """
    for thread in list(_running):
        thread.stop()
