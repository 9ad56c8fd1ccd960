"""A system that has no thread left."""

import threading


def refuse_threads(case, allowed=0):
    """Let ``allowed`` more threads start, then none until ``restore()`` is called on the result."""
    start = threading.Thread.start

    def start_or_refuse(thread):
        nonlocal allowed
        if not allowed:
            raise RuntimeError("can't start new thread")
        allowed -= 1
        start(thread)

    return case.patch(threading.Thread, "start", start_or_refuse)
