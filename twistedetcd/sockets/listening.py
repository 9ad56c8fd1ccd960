"""Opens the client and peer listening ports, with TLS for the URLs that require it."""

import errno
import os
import socket
import stat
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory

from twistedetcd.config import Address
from twistedetcd.errors import MemberError
from twistedetcd.protocols.port import ClientPortFactory, OptionalTLSFactory
from twistedetcd.protocols.tls import ServerTLS, TLSFileError, TLSOptions
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.protocols.tls.verification import is_interrupted_handshake
from twistedetcd.sockets.reuse import ignore_stale_poll_events
from twistedetcd.util.log_events import log_event, routine
from twistedetcd.util.logger import Logger

LISTEN_BACKLOG = 1024
"""Length of a client port's accept queue.  Twisted's default of 50 delays clients that connect together."""

UNIX_SOCKET_MODE = 0o755
"""File mode of Unix sockets: only the owner may connect, as with etcd under the usual umask."""

_NO_IPV6_ERRNOS = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
_OPPOSITE_IP_FAMILY_WILDCARD = {"0.0.0.0": "::", "::": "0.0.0.0"}


def wrap_in_tls(
    reactor: Any,
    factory: IProtocolFactory,
    options: TLSOptions | None,
    refused: Callable[[str, str], None],
    factory_class: type[SecureFactory] = SecureFactory,
) -> IProtocolFactory | None:
    """
    Wrap a protocol factory in TLS.

    Args:
        reactor: The clock used to rate-limit reports of rejected connections.
        factory: Serves the decrypted connections.
        options: The TLS options, if any.
        refused: Called with the address and reason of a rejected connection; see `SecureFactory`.
        factory_class: The class of the result.

    Returns:
        The TLS factory, or ``None`` if no certificate is configured.

    Raises:
        MemberError: The TLS files cannot be loaded.
    """
    if options is None or not options.cert_file:
        return None
    server = ServerTLS(options)
    try:
        server.load()
    except TLSFileError as error:
        raise MemberError(str(error)) from error
    return factory_class(server, factory, refused, reactor)


def log_rejected_connection(log: Logger, endpoint: str, address: str, reason: str) -> None:
    """Log a failed handshake.  An interrupted one is routine, because either side may stop at any moment."""
    warn = routine(log.warn) if is_interrupted_handshake(reason) else log.warn
    log_event(warn, f"rejected connection on {endpoint} endpoint", remote_addr=address, error=reason)


def listen(
    reactor: Any,
    addresses: Sequence[Address],
    factory: IProtocolFactory,
    secure: IProtocolFactory | None,
    backlog: int,
    reuse_port: bool = False,
) -> list[IListeningPort]:
    """
    Listen on all of ``addresses``.

    Args:
        reactor: Opens the ports.
        addresses: Where to listen.  As in etcd, localhost means 127.0.0.1, and both 0.0.0.0 and :: mean
            all IPv4 and IPv6 interfaces.  A client address listed with and without TLS serves both.
        factory: Serves plaintext addresses.
        secure: Serves TLS addresses; see `wrap_in_tls`.
        backlog: The length of the accept queue.
        reuse_port: Whether to set ``SO_REUSEPORT``.

    Returns:
        The ports; two for a dual-stack address.

    Raises:
        MemberError: An address cannot be bound; no port is left open.
    """
    ports: list[IListeningPort] = []
    for address in addresses:
        host, port, tls = address
        address_factory = secure if tls else factory
        if isinstance(factory, ClientPortFactory) and _serves_plaintext_and_tls(address, addresses):
            if tls:
                continue
            address_factory = OptionalTLSFactory(factory, secure)
        bound_port = port
        try:
            if address.path:
                _remove_stale_unix_socket(host)
                ports.append(reactor.listenUNIX(host, address_factory, backlog, UNIX_SOCKET_MODE))
                continue
            for interface in _interfaces_to_bind(host, port, addresses):
                if reuse_port:
                    opened = _listen_with_reuse_port(reactor, interface, bound_port, address_factory, backlog)
                    ports.append(opened)
                    bound_port = opened.getHost().port
                elif interface == "::":
                    ports += _listen_ipv6_only(reactor, bound_port, address_factory, backlog)
                else:
                    opened = reactor.listenTCP(port, address_factory, backlog, interface)
                    ports.append(opened)
                    bound_port = opened.getHost().port  # the kernel's choice, for port 0
        except (CannotListenError, OSError) as error:
            for other in ports:
                other.stopListening()
            location = address.path or f"{host}:{port}"
            raise MemberError(
                f"cannot listen on {location}: {getattr(error, 'socketError', error)}"
            ) from error
    for opened in ports:
        ignore_stale_poll_events(reactor, opened)
    return ports


def _serves_plaintext_and_tls(address: Address, addresses: Sequence[Address]) -> bool:
    host, port, tls = address
    return bool(port or address.path) and Address(host, port, not tls) in addresses


def check_addresses_available(groups: Sequence[tuple[Sequence[Address], bool]]) -> None:
    """
    Check that several calls of `listen` could all succeed now, without leaving a socket open.

    Args:
        groups: The ``addresses`` and ``reuse_port`` arguments of each call.

    Raises:
        MemberError: An address is in use, given twice, not local, or not permitted.
    """
    with ExitStack() as stack:
        for addresses, reuse_port in groups:
            for address in addresses:
                try:
                    _bind_address_temporarily(stack, address, addresses, reuse_port)
                except OSError as error:
                    location = address.path or f"{address.host}:{address.port}"
                    raise MemberError(f"cannot listen on {location}: {error.strerror or error}") from error


def _bind_address_temporarily(
    stack: ExitStack, address: Address, addresses: Sequence[Address], reuse_port: bool
) -> None:
    """Keep a socket bound to an address until ``stack`` is closed."""
    host, port, tls = address
    if tls and _serves_plaintext_and_tls(address, addresses):
        return
    if address.path:
        _remove_stale_unix_socket(host)
        stack.enter_context(socket.create_server(host, family=socket.AF_UNIX))
        if not host.startswith("\0"):
            stack.callback(os.unlink, host)
        return
    for interface in _interfaces_to_bind(host, port, addresses):
        # Unlike bind, getaddrinfo keeps the zone of a link-local IPv6 address.
        family = socket.AF_INET6 if ":" in interface else socket.AF_INET
        socket_address = (
            socket.getaddrinfo(interface, port, family)[0][4] if "%" in interface else (interface, port)
        )
        try:
            stack.enter_context(socket.create_server(socket_address, family=family, reuse_port=reuse_port))
        except OSError as error:
            if interface != "::" or error.errno not in _NO_IPV6_ERRNOS:
                raise


def _remove_stale_unix_socket(path: str) -> None:
    """Remove a stale Unix socket left by a killed process."""
    try:
        if not stat.S_ISSOCK(os.stat(path).st_mode):
            return
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)


def _listen_with_reuse_port(
    reactor: Any, interface: str, port: int, factory: IProtocolFactory | None, backlog: int
) -> Any:
    family = socket.AF_INET6 if ":" in interface else socket.AF_INET
    with socket.create_server(
        (interface, port), family=family, backlog=backlog, reuse_port=True
    ) as listening:
        listening.setblocking(False)
        return reactor.adoptStreamPort(listening.fileno(), family, factory)


def _interfaces_to_bind(host: str, port: int, addresses: Sequence[Address]) -> list[str]:
    """
    Return the interface addresses to bind for a host.

    A wildcard covers both IP families, unless ``addresses`` lists the other family for the same port.
    """
    if host not in _OPPOSITE_IP_FAMILY_WILDCARD:
        return ["127.0.0.1" if host == "localhost" else host]
    other = _OPPOSITE_IP_FAMILY_WILDCARD[host]
    is_other_listed = any(
        address.port == port and (":" in address.host) == (":" in other) for address in addresses
    )
    return [host] if is_other_listed else ["0.0.0.0", "::"]


def _listen_ipv6_only(
    reactor: Any, port: int, factory: IProtocolFactory | None, backlog: int
) -> list[IListeningPort]:
    """
    Listen on the IPv6 wildcard in IPv6-only mode, so that IPv4 clients do not get IPv4-mapped addresses.

    Returns:
        A list with the port, or an empty list on a machine without IPv6.

    Raises:
        OSError: The port cannot be bound.
    """
    try:
        listening = socket.create_server(("::", port), family=socket.AF_INET6, backlog=backlog)
    except OSError as error:
        if error.errno in _NO_IPV6_ERRNOS:
            return []
        raise
    with listening:  # the reactor duplicates the file descriptor
        listening.setblocking(False)
        return [reactor.adoptStreamPort(listening.fileno(), socket.AF_INET6, factory)]
