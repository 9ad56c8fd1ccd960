"""Chooses the options of a running member's WAL, above all the thread that waits for its fsync."""

from collections.abc import Callable
from math import inf

from twisted.internet.interfaces import IReactorTime

from twistedetcd.config import Config
from twistedetcd.files.probe import measure_median_fsync_seconds
from twistedetcd.interfaces import IFiles, LogOptions, RunInThread
from twistedetcd.util.latency import DISK_BUSY_PERIOD_SECONDS, INLINE_FSYNC_SECONDS_MAX
from twistedetcd.util.logger import Logger

_log = Logger()


def log_options(
    config: Config,
    files: IFiles,
    clock: IReactorTime,
    run_in_worker: RunInThread,
    run_sync: RunInThread,
    disk_busy: Callable[[], bool],
    directory: str,
) -> LogOptions:
    """
    Return the WAL options. With ``--fsync-in=auto``, block to measure fsync latency in ``directory``.

    Args:
        run_sync: Runs WAL fsyncs on a dedicated thread, because clients wait for them.
        disk_busy: Returns whether heavy background writes may slow down an fsync.
    """
    return LogOptions(
        run_in_worker=run_in_worker,
        run_sync=None if config.fsync_in == "reactor" or config.unsafe_no_fsync else run_sync,
        disk_busy=disk_busy,
        busy_until=_force_threaded_fsync_until(config, files, clock, directory),
        unsafe_no_sync=config.unsafe_no_fsync,
        seconds=clock.seconds,
    )


def _force_threaded_fsync_until(config: Config, files: IFiles, clock: IReactorTime, directory: str) -> float:
    """Return the time until which all fsyncs use a thread; afterwards measured latency decides."""
    if config.fsync_in != "auto" or config.unsafe_no_fsync:
        return inf if config.fsync_in == "thread" else -inf
    try:
        seconds = measure_median_fsync_seconds(files, directory, clock.seconds)
    except OSError:
        return -inf  # the WAL will hit the same error and report the file
    is_slow = seconds > INLINE_FSYNC_SECONDS_MAX
    _log.info(
        "WAL fsync takes {milliseconds} ms; running it in {place}",
        milliseconds=round(seconds * 1000, 3),
        place="a thread, while the disk is slow" if is_slow else "the reactor, unless the disk is busy",
    )
    return clock.seconds() + DISK_BUSY_PERIOD_SECONDS if is_slow else -inf
