"""Direct socket reads and writes that do not wait for the next reactor iteration."""

import socket
from collections.abc import Callable
from typing import Any

from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.tcp import Connection
from twisted.python.failure import Failure

from twistedetcd.util.twisted_private import get_write_buffer_progress, is_write_buffer_empty


def can_write_now(transport: Any) -> bool:
    """Return whether `write_now` may be called: the transport is plain TCP and its buffer is empty."""
    return isinstance(transport, Connection) and is_write_buffer_empty(transport)


def close_underlying_socket(transport: Any) -> None:
    """
    Close the TCP socket underlying a disconnecting transport, if its buffer is empty.

    A TLS port would wait for the client to close its side, which an idle client does not do.
    """
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is not None and transport.disconnecting and can_write_now(tcp_transport):
        tcp_transport.loseConnection()


def close_socket_now(transport: Any) -> None:
    """Flush the TCP socket underlying a disconnecting transport, and free it at once if nothing is left."""
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is not None and tcp_transport.connected:
        tcp_transport.doWrite()
        if is_write_buffer_empty(tcp_transport):
            tcp_transport.connectionLost(Failure(ConnectionDone()))


def reset_socket_now(transport: Any) -> None:
    """Reset the TCP connection underlying a transport; ``abortConnection`` would free it only later."""
    if (tcp_transport := underlying_tcp_transport(transport)) is not None:
        tcp_transport.connectionLost(Failure(ConnectionAborted()))


def has_pending_io(transport: Any) -> bool:
    """Return whether the TCP connection underlying a transport has unsent output or unread input."""
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is None:
        return False
    try:
        return not can_write_now(tcp_transport) or bool(tcp_transport.getHandle().recv(1, socket.MSG_PEEK))
    except OSError:  # there is no input, or the client has reset the connection
        return False


def measure_send_buffer(transport: Any) -> tuple[int, int]:
    """Return the bytes that the TCP connection underlying a transport buffers, and how many are sent."""
    return get_write_buffer_progress(underlying_tcp_transport(transport))


def set_socket_read_bytes(transport: Any, size: int) -> None:
    """Set how much the TCP connection underlying a transport, if any, reads per reactor iteration."""
    tcp_transport = underlying_tcp_transport(transport)
    if tcp_transport is not None:
        tcp_transport.bufferSize = size


def underlying_tcp_transport(transport: Any) -> Any:
    """Return the TCP or Unix transport below any wrappers, or ``None`` if there is none."""
    while not isinstance(transport, Connection) and hasattr(transport, "transport"):  # such as TLS
        transport = transport.transport
    return transport if isinstance(transport, Connection) else None


def flush_tcp_buffer(transport: Any) -> bool:
    """Flush a TCP transport's buffer; return whether it is known to be empty now."""
    if not isinstance(transport, Connection) or not transport.connected or transport.disconnecting:
        return False
    transport.doWrite()  # the reactor detects a lost connection on its own next write
    return is_write_buffer_empty(transport)


def write_and_flush(transport: Any, write: Callable[[], object]) -> bool:
    """
    Call ``write``, which writes to ``transport``, and then `flush_tcp_buffer`, whose result is returned.

    A TCP transport asks the reactor to watch its socket at each write, and withdraws that when it is flushed.
    Those two system calls are made here only if something remains unsent.
    """
    if not can_write_now(transport):
        write()
        return flush_tcp_buffer(transport)
    vars(transport)["startWriting"] = lambda: None
    try:
        write()
        return flush_tcp_buffer(transport)
    finally:
        vars(transport).pop("startWriting", None)  # A producer's callback may have nested this call.
        if transport.connected and (transport.disconnecting or not is_write_buffer_empty(transport)):
            transport.startWriting()


def write_now(transport: Any, data: bytes) -> int:
    """
    Write directly to the socket of a transport that satisfies `can_write_now`.

    Returns:
        The number of unsent bytes.  The transport buffers them, and resumes its producer once they are sent.
    """
    connection = transport.getHandle()
    sent = 0
    try:
        while sent < len(data):  # the socket may take the rest, too
            sent += connection.send(memoryview(data)[sent:] if sent else data)
    except OSError:  # the socket is full, or the transport will report the lost connection
        transport.write(data[sent:] if sent else data)
        transport.producerPaused = True
    return len(data) - sent
