"""
Hostname resolution with ``getaddrinfo`` in daemon threads.

Only ``getaddrinfo`` honours the hosts file, search domains and nsswitch.conf, but it blocks for up to a
minute when name servers do not respond.  In Twisted's thread pool, a few such lookups would delay all others
and block process exit.  Twisted also rejects hostnames with underscores, which containers use.
"""

# Otherwise the first lookup imports this codec in its thread, and a child that is forked meanwhile never can.
import encodings.idna  # noqa: F401
import socket
from collections.abc import Callable, Sequence
from threading import Thread
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, FailureGroup, fail, race
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectingCancelledError, DNSLookupError
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IStreamClientEndpoint,
)
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.sockets.reuse import CancellableEndpoint
from twistedetcd.util.tracebacks import drop_traceback
from twistedetcd.util.waiters import Waiters

CONCURRENT_LOOKUPS_MAX = 64
"""Maximum number of concurrent DNS lookups, each of which uses a thread."""
CONNECT_ATTEMPT_DELAY_SECONDS = 0.3
"""Delay between connection attempts to successive addresses of one host (RFC 8305)."""

RunInThread = Callable[[Callable[[], None]], None]
"""Runs a function in a thread; raises RuntimeError if the system has none left."""


def run_in_daemon_thread(work: Callable[[], None]) -> None:
    """Run a function in a daemon thread, which does not delay process exit."""
    Thread(target=work, name="twistedetcd names", daemon=True).start()


def ip_address_endpoint(
    reactor: Any, address: str, port: int, timeout_seconds: float, bind_address: tuple[str, int] | None = None
) -> IStreamClientEndpoint:
    """
    Return a client endpoint for an IPv4 or IPv6 address, which needs no thread.

    Twisted's IPv4 endpoint only calls ``connectTCP``, which accepts both.  Its IPv6 and hostname endpoints
    use the reactor's thread pool, which may be full, and which fails to stop after a refused thread.
    """
    endpoint = TCP4ClientEndpoint(reactor, address, port, timeout_seconds, bind_address)
    return CancellableEndpoint(reactor, endpoint)


class HostResolver:
    """
    A hostname resolver.  Concurrent requests for the same name share one lookup.

    While the system refuses threads, a name keeps the addresses of its last successful lookup.

    Args:
        reactor: Results are delivered in this reactor's thread.
        getaddrinfo: The blocking resolver, as in `socket`.
        run: Runs a lookup in a thread.
    """

    def __init__(
        self,
        reactor: Any,
        getaddrinfo: Callable[..., Any] | None = None,
        run: RunInThread = run_in_daemon_thread,
    ) -> None:
        self._reactor = reactor
        # Not a default argument, because gevent may replace the function after this module is imported.
        self._getaddrinfo: Callable[..., Any] = getaddrinfo or socket.getaddrinfo
        self._run_in_thread = run
        self._waiters_by_host: dict[str, Waiters[Sequence[str]]] = {}
        self._last_addresses_by_host: dict[str, Sequence[str]] = {}

    def look_up(self, host: str) -> Deferred[Sequence[str]]:
        """
        Return the IP addresses of a host, in order of preference.

        Raises:
            DNSLookupError: The name does not resolve, or too many lookups are in flight.
        """
        if host in self._waiters_by_host:
            return self._waiters_by_host[host].wait()
        if len(self._waiters_by_host) >= CONCURRENT_LOOKUPS_MAX:
            return fail(DNSLookupError(f"too many concurrent DNS lookups (limit {CONCURRENT_LOOKUPS_MAX})"))
        self._waiters_by_host[host] = Waiters()
        waiter = self._waiters_by_host[host].wait()
        try:
            self._run_in_thread(lambda: self._resolve_host_blocking(host))
        except RuntimeError as error:
            last_addresses = self._last_addresses_by_host.get(host)
            self._on_resolved(host, last_addresses or Failure(DNSLookupError(str(error))))
        return waiter

    def _resolve_host_blocking(self, host: str) -> None:
        """Resolve a hostname; runs in a daemon thread."""
        result: Sequence[str] | Failure
        try:
            found = self._getaddrinfo(host, None, type=socket.SOCK_STREAM)
            result = list(dict.fromkeys(socket_address[0] for *_, socket_address in found))
        except (OSError, ValueError) as error:  # ValueError: malformed hostname
            result = Failure(DNSLookupError(str(error)))
        self._reactor.callFromThread(self._on_resolved, host, result)

    def _on_resolved(self, host: str, result: Sequence[str] | Failure) -> None:
        if not isinstance(result, Failure):
            self._last_addresses_by_host[host] = result
        self._waiters_by_host.pop(host).notify(result)


@implementer(IStreamClientEndpoint)
class ResolvingEndpoint:
    """
    A client endpoint that resolves a hostname and uses the first address that accepts a connection.

    Args:
        reactor: Makes the connections.
        resolver: The resolver.
        host: The hostname.
        port: The TCP port.
        timeout_seconds: The connect timeout per address.
        source_address: Optional.  Only addresses of its family are tried, unless the host has none.
    """

    def __init__(
        self,
        reactor: Any,
        resolver: HostResolver,
        host: str,
        port: int,
        timeout_seconds: float,
        source_address: str | None = None,
    ) -> None:
        self._reactor = reactor
        self._host_resolver = resolver
        self._host = host
        self._port = port
        self._connect_timeout_seconds = timeout_seconds
        self._source_address = source_address

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:
        """Resolve the hostname and connect to the first of its addresses that accepts."""
        return Deferred.fromCoroutine(self._resolve_and_connect(protocolFactory))

    async def _resolve_and_connect(self, factory: IProtocolFactory) -> IProtocol:
        hosts, source_address, bind_address = (
            await self._host_resolver.look_up(self._host),
            self._source_address,
            None,
        )
        if source_address is not None and (
            same_family := [host for host in hosts if (":" in host) == (":" in source_address)]
        ):
            hosts, bind_address = same_family, (source_address, 0)
        if not hosts:
            raise DNSLookupError(f"host {self._host} has no address")

        async def connect_to_address(index: int, host: str) -> IProtocol:
            if index:
                await deferLater(self._reactor, index * CONNECT_ATTEMPT_DELAY_SECONDS)
            endpoint = ip_address_endpoint(
                self._reactor, host, self._port, self._connect_timeout_seconds, bind_address
            )
            protocol: IProtocol = await endpoint.connect(factory)
            return protocol

        # Twisted's HostnameEndpoint does the same, but installs the global reactor as a side effect.
        try:
            _, protocol = await race(
                [Deferred.fromCoroutine(connect_to_address(*attempt)) for attempt in enumerate(hosts)]
            )
        except FailureGroup as group:
            failures = group.failures
            for handled in (group, *failures):
                drop_traceback(handled)
        else:
            return protocol
        # Raised out here, because the group would become the context of its own member, which is a cycle.
        if any(failure.check(CancelledError, ConnectingCancelledError) for failure in failures):
            raise CancelledError
        return failures[-1].raiseException()
