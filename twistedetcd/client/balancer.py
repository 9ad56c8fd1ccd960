"""
Round-robin load balancing over persistent connections to all endpoints of a cluster.

An unreachable endpoint is redialed about once a second, with jitter so that clients do not all reconnect at
the same time.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.client.addresses import EndpointAddress
from twistedetcd.client.waiting import Waiters
from twistedetcd.errors import EtcdError

if TYPE_CHECKING:
    from twistedetcd.client.connection import Connection

REDIAL_INTERVAL_SECONDS = 1.0
"""Interval between connection attempts, and therefore the delay in noticing that a member is back."""
JITTER_FRACTION = 0.2
"""The largest fraction by which jitter lengthens or shortens a delay."""


class DialFunction(Protocol):
    """A function that connects to an endpoint or raises `EtcdError`, such as ``Dialer.connect``."""

    async def __call__(self, target: EndpointAddress) -> Connection: ...


def add_jitter(seconds: float, jitter: Callable[[], float]) -> float:
    """Return ``seconds`` varied randomly by up to `JITTER_FRACTION`.  ``jitter`` is like `random.random`."""
    return seconds * (1 + JITTER_FRACTION * (2 * jitter() - 1))


class EndpointState:
    """
    The connection state of one cluster endpoint.

    Attributes:
        target: The endpoint's address.
        connection: The connection that accepts new RPCs, or ``None`` while disconnected.
        disconnect_reason: The reason why the endpoint is disconnected.
    """

    def __init__(self, target: EndpointAddress) -> None:
        self.target = target
        self.connection: Connection | None = None
        self.disconnect_reason = f"still connecting to {target}"


class Balancer:
    """
    A pool with one connection per cluster endpoint, used in round-robin order.

    Args:
        dial: Opens a connection to an endpoint.
        clock: Schedules reconnection attempts.
        jitter: A source of randomness, such as `random.random`.
    """

    _log = Logger()

    def __init__(self, dial: DialFunction, clock: IReactorTime, jitter: Callable[[], float]) -> None:
        self._dial_endpoint = dial
        self._clock = clock
        self._jitter_source = jitter
        self._endpoint_states: list[EndpointState] = []  # least recently picked first
        self._reconnect_loops: dict[EndpointState, Deferred[None]] = {}
        self._open_connections: set[Connection] = set()
        """All open connections, including those that are draining."""
        self._connection_waiters: Waiters[None] = Waiters()

    def __len__(self) -> int:
        return len(self._endpoint_states)

    @property
    def endpoint_addresses(self) -> list[EndpointAddress]:
        """The addresses of the current endpoints."""
        return [endpoint.target for endpoint in self._endpoint_states]

    @property
    def connection_error_summary(self) -> str:
        """The connection errors of all disconnected endpoints, joined into one message."""
        return "; ".join(
            endpoint.disconnect_reason for endpoint in self._endpoint_states if endpoint.connection is None
        )

    def set_endpoints(self, targets: Iterable[EndpointAddress]) -> None:
        """Replace the set of endpoints.  RPCs in flight on removed endpoints are allowed to finish."""
        wanted = {str(target): target for target in targets}  # str() omits the http:// scheme
        for endpoint in list(self._endpoint_states):
            if wanted.pop(str(endpoint.target), None) is None:
                self._endpoint_states.remove(endpoint)
                self._reconnect_loops[endpoint].cancel()
                if endpoint.connection is not None:
                    endpoint.connection.retire()
        for target in wanted.values():
            endpoint = EndpointState(target)
            self._endpoint_states.append(endpoint)
            connecting = Deferred.fromCoroutine(self._run_reconnect_loop(endpoint))
            self._reconnect_loops[endpoint] = connecting
            connecting.addErrback(self._on_reconnect_loop_ended, endpoint)

    def _on_reconnect_loop_ended(self, failure: Failure, endpoint: EndpointState) -> None:
        del self._reconnect_loops[endpoint]
        if not failure.check(CancelledError, ConnectingCancelledError):
            endpoint.disconnect_reason = (
                f"stopped reconnecting to {endpoint.target}: {failure.getErrorMessage()}"
            )
            self._log.failure("{fault}", failure, fault=endpoint.disconnect_reason)

    async def _run_reconnect_loop(self, endpoint: EndpointState) -> None:
        is_logged = False
        while True:
            started_at = self._clock.seconds()
            try:
                connection = await self._dial_endpoint(endpoint.target)
            except EtcdError as error:
                endpoint.disconnect_reason = str(error)
            else:
                self._open_connections.add(connection)
                connection.lost.addCallback(self._on_connection_lost, connection)
                endpoint.connection = connection
                # Notify in a later reactor iteration: a waiter may close the channel, cancelling this task.
                self._clock.callLater(0, self._connection_waiters.notify, None)
                await connection.retired
                endpoint.connection, endpoint.disconnect_reason = None, connection.retire_reason
                if self._clock.seconds() - started_at > REDIAL_INTERVAL_SECONDS:
                    is_logged = False
                    continue  # the connection worked for a while, so the server may just be restarting
            if not is_logged:
                is_logged = True
                self._log.warn(
                    "etcd endpoint is unavailable; retrying: {fault}", fault=endpoint.disconnect_reason
                )
            delay = add_jitter(REDIAL_INTERVAL_SECONDS, self._jitter_source)
            await deferLater(self._clock, max(0.0, started_at + delay - self._clock.seconds()))

    def _on_connection_lost(self, _: None, connection: Connection) -> None:
        self._open_connections.discard(connection)

    def pick_connection(self, avoid: Container[EndpointAddress]) -> tuple[EndpointAddress, Connection] | None:
        """
        Return the next endpoint in round-robin order and its connection, or ``None`` if none is connected.

        Args:
            avoid: Endpoints to skip.
        """
        found: tuple[EndpointState, Connection] | None = None
        for endpoint in self._endpoint_states:
            connection = endpoint.connection
            if connection is None or endpoint.target in avoid:
                continue
            found = endpoint, connection
            if connection.can_open_stream and not connection.is_unresponsive:
                break
        if found is None:
            return None
        endpoint, connection = found
        self._endpoint_states.remove(endpoint)
        self._endpoint_states.append(endpoint)
        return endpoint.target, connection

    def when_connected(self) -> Deferred[None]:
        """Return a Deferred that fires the next time a connection to any endpoint is established."""
        return self._connection_waiters.wait()

    async def close(self) -> None:
        """Stop reconnecting, close all connections, and wait until they are closed."""
        self.set_endpoints(())
        connections = list(self._open_connections)
        for connection in connections:
            connection.close()
        for closing in [*self._reconnect_loops.values(), *[connection.lost for connection in connections]]:
            await closing
