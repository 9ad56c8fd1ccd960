"""Detects processes in which gevent or eventlet has replaced threads with greenlets."""

import sys

NEEDS_REAL_THREADS_MESSAGE = (
    "an embedded member needs real threads, which gevent or eventlet has replaced: "
    "run it in another process, and use connect()"
)


def green_thread_library() -> str | None:
    """Return ``"gevent"`` or ``"eventlet"`` if that library has patched threads."""
    # A module that is still being imported lacks the function, and has patched nothing.
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched and is_patched("threading"):
        return "gevent"
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    return "eventlet" if is_patched and is_patched("thread") else None
