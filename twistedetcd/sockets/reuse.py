"""
Protection against a poll event reaching the wrong socket.

Twisted's poll and epoll reactors fetch a batch of events, and look up each descriptor's owner only when they
dispatch its event:

1. A connection attempt completes, and its event is in the batch.
2. The handler of an earlier event cancels the attempt, which closes the socket at once.
3. A handler opens a listener, which gets the same descriptor.
4. The listener receives the event, and Twisted closes it because a listener cannot write.

Timers run between batches, so both steps 2 and 3 use one.  Either would be enough in our own process, but an
application has connection attempts and listeners of its own.
"""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IProtocolFactory,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.tcp import Port
from twisted.python.components import proxyForInterface
from zope.interface import implementer


def ignore_stale_poll_events(clock: IReactorTime, port: IListeningPort) -> None:
    """Keep a new listener out of the current batch of events.  The kernel queues connections meanwhile."""
    if not isinstance(port, Port):
        return

    def resume_accepting() -> None:
        if port.connected and not port.disconnecting:
            port.startReading()

    port.stopReading()
    clock.callLater(0, resume_accepting)


@implementer(IStreamClientEndpoint)
class CancellableEndpoint:
    """A client endpoint whose cancelled attempts fail at once, but close their socket from a timer."""

    def __init__(self, clock: IReactorTime, endpoint: IStreamClientEndpoint) -> None:
        self._clock = clock
        self._wrapped_endpoint = endpoint

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        """Connect.  No protocol is built after a cancellation, even if the attempt still succeeds."""
        factory = _CancellableFactory(protocolFactory)
        attempt = self._wrapped_endpoint.connect(factory)

        def cancel(_: Deferred[Any]) -> None:
            factory.is_cancelled = True
            self._clock.callLater(0, attempt.cancel)

        connected: Deferred[Any] = Deferred(cancel)
        attempt.addBoth(lambda result: None if connected.called else connected.callback(result))
        return connected


class _CancellableFactory(proxyForInterface(IProtocolFactory)):  # type: ignore[misc]
    is_cancelled = False

    def buildProtocol(self, addr: IAddress) -> Any:
        return None if self.is_cancelled else self.original.buildProtocol(addr)
