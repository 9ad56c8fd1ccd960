"""A wall clock that has been set back, on a Python whose locks time out by that clock."""

import threading


def suspend_event_timeouts(case):
    """Make `threading.Event.wait` ignore its timeout in every thread but the test's own."""
    wait, own_thread = threading.Event.wait, threading.current_thread()

    def wait_without_timeout(event, timeout=None):
        return wait(event, timeout if threading.current_thread() is own_thread else None)

    case.patch(threading.Event, "wait", wait_without_timeout)
