"""Measures how long a disk takes to make a write durable."""

import os.path
from collections.abc import Callable
from statistics import median

from twistedetcd.interfaces import IFiles

FSYNC_SAMPLE_COUNT = 5
_FSYNC_PROBE_DATA = bytes(4096)  # roughly one WAL write under load


def measure_median_fsync_seconds(files: IFiles, directory: str, seconds: Callable[[], float]) -> float:
    """
    Return the median latency of `FSYNC_SAMPLE_COUNT` fsyncs of a temporary file in ``directory``.  Blocks.
    """
    path = os.path.join(directory, "probe.tmp")
    files.remove(path)
    file = files.open(path, create=True)
    try:
        latencies = []
        for _ in range(FSYNC_SAMPLE_COUNT):
            started_at = seconds()
            file.write(0, _FSYNC_PROBE_DATA)
            file.sync()
            latencies.append(seconds() - started_at)
    finally:
        file.close()
        files.remove(path)
    return median(latencies)
