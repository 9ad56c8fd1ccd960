"""Capturing log events."""

from contextlib import contextmanager

from twisted.logger import globalLogPublisher


@contextmanager
def captured_logs():
    """
    Yield a list that receives the events logged within the block.

    Twisted's ``capturedLogs`` keeps observing if the block raises, and so keeps later tests' objects alive.
    """
    events = []
    globalLogPublisher.addObserver(events.append)
    try:
        yield events
    finally:
        globalLogPublisher.removeObserver(events.append)
