"""The only module that reads Twisted's private attributes.  Each function works without them."""

from asyncio import AbstractEventLoop
from typing import Any

from twisted.python import threadable


def is_write_buffer_empty(transport: Any) -> bool:
    """
    Return whether a Twisted transport's write buffer is known to be empty.

    Only then may the caller write directly to the socket instead of calling ``transport.write``.
    """
    try:
        # Direct writes also rely on producerPaused, which is in no interface.
        return not (transport.dataBuffer or transport._tempDataBuffer) and hasattr(
            transport, "producerPaused"
        )
    except AttributeError:
        return False


def skip_io_thread_registration(reactor: Any) -> None:
    """Keep a secondary reactor from registering as the I/O thread in place of the application's."""
    if hasattr(reactor, "_registerAsIOThread"):
        reactor._registerAsIOThread = False
    else:
        reactor.callWhenRunning(setattr, threadable, "ioThread", threadable.ioThread)


def exit_signal(reactor: object) -> int | None:
    """Return the signal that is stopping the reactor, if known."""
    return getattr(reactor, "_exitSignal", None)


def get_asyncio_loop(reactor: object) -> AbstractEventLoop | None:
    """Return the reactor's asyncio event loop, or ``None`` if it has none or does not expose it."""
    return getattr(reactor, "_asyncioEventloop", None)


def get_log_observers(publisher: object) -> list[Any]:
    """Return a log publisher's observers, or none if it does not expose them."""
    return list(getattr(publisher, "_observers", ()))


def was_port_stopped(port: object) -> bool:
    """Return whether ``stopListening`` was called on an open port.  The reactor does not call it."""
    return hasattr(port, "deferred")
