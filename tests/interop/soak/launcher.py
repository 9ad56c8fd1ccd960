"""
Run a member whose heap can be measured, and whose backup target can be made to refuse writes.

Usage: ``launcher.py SOURCE FLAG...``, where ``SOURCE`` is the source tree of any release.

The resident size moves by megabytes with fragmentation, which would hide a leak of a few bytes per write.
This asks glibc for the allocated bytes instead.  With ``PYTHONMALLOC=malloc``, they include Python's objects.
"""

import ctypes
import errno
import gc
import os
import signal
import sys
from pathlib import Path

COLLECT_SIGNAL = signal.SIGUSR2
"""Makes the member collect fully, and write its live bytes and all its garbage so far to a file."""
# Both files are in the member's working directory.
REPORT_FILE = "heap"
REFUSAL_FILE = "target-is-full"
TABLE_BYTES_MIN = 10_000
"""Smaller dictionaries are too many to copy, and their unused space does not matter."""


class MallocInfo(ctypes.Structure):
    """The result of ``mallinfo2(3)``."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in (
            *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
            *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
        )
    )


def count_unused_table_bytes(root: object) -> int:
    """
    Return how much larger the dictionaries below ``root`` are than new ones with the same items.

    A dictionary keeps the size that it needed at its last resize.  After a compaction, the record cache holds
    a few records in a table of up to 1.3 MB, which is more than the soak allows for growth.
    """
    seen, pending, unused_bytes = set(), [root], 0
    while pending:
        item = pending.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        pending += gc.get_referents(item)
        if type(item) is dict and sys.getsizeof(item) >= TABLE_BYTES_MIN:
            unused_bytes += sys.getsizeof(item) - sys.getsizeof(dict(item.items()))
    return unused_bytes


class HeapMeter:
    def __init__(self) -> None:
        self._mallinfo = ctypes.PyDLL(None).mallinfo2  # CDLL would let other threads run during a collection.
        self._mallinfo.restype = MallocInfo
        self._garbage_bytes = self._bytes_before_collection = 0

    def _allocated_bytes(self) -> int:
        info = self._mallinfo()
        return info.uordblks + info.hblkhd

    def on_collection(self, phase: str, _details: object) -> None:
        if phase == "start":
            self._bytes_before_collection = self._allocated_bytes()
        else:
            self._garbage_bytes += self._bytes_before_collection - self._allocated_bytes()

    def report(self, *_signal: object) -> None:
        gc.collect()
        # The search allocates, so it comes second. `gc.get_objects` would miss what the member has frozen.
        live_bytes = self._allocated_bytes()
        live_bytes -= count_unused_table_bytes(sys.modules)
        partial = Path(f"{REPORT_FILE}.part")
        partial.write_text(f"{live_bytes} {self._garbage_bytes}")
        partial.rename(REPORT_FILE)


def install_refusal(target: str) -> None:
    """Fail to create files in the target while `REFUSAL_FILE` exists.  Permissions would not stop root."""
    real_open = os.open

    def open_unless_full(path, flags, *arguments, **options):
        if flags & os.O_CREAT and str(path).startswith(target) and Path(REFUSAL_FILE).exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
        return real_open(path, flags, *arguments, **options)

    os.open = open_unless_full


def main() -> None:
    sys.path[0] = sys.argv.pop(1)
    from twistedetcd import tap

    meter = HeapMeter()
    gc.callbacks.append(meter.on_collection)
    signal.signal(COLLECT_SIGNAL, meter.report)
    [target] = [flag.partition("=")[2] for flag in sys.argv if flag.startswith("--backup-to=")]
    install_refusal(target)
    tap.main()


if __name__ == "__main__":
    main()
