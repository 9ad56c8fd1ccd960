"""Health endpoints for a member that waits for a restore, so that a liveness probe does not kill it."""

from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.internet.interfaces import IListeningPort
from twisted.protocols.policies import WrappingFactory
from twisted.web.http import Request
from twisted.web.resource import Resource

from twistedetcd.api.http.page import error, text
from twistedetcd.config import Config
from twistedetcd.protocols.http1.site import BodyLimitingSite
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn
from twistedetcd.sockets.listening import listen, log_rejected_connection, wrap_in_tls
from twistedetcd.sockets.security import client_tls_options
from twistedetcd.util.logger import Logger
from twistedetcd.util.waiters import run_to_end

LISTEN_BACKLOG = 50
CONNECTIONS_MAX = 50  # the limit that the metrics ports of an open member have too


class WaitingProbes:
    """Serves ``--listen-metrics-urls`` until the member opens: it is alive, but neither ready nor healthy."""

    _log = Logger()

    def __init__(self, config: Config, reactor: Any) -> None:
        self._config, self._reactor = config, reactor
        self._site = WrappingFactory(BodyLimitingSite(_ProbeResource(), reactor))
        self._site.noisy = False
        self._factory = ClientPortFactory(
            reactor, Turn(reactor), {}, self._site, connections_max=CONNECTIONS_MAX
        )
        self._ports: list[IListeningPort] = []

    def open(self) -> None:
        """Listen, unless that is already so; raise `MemberError` if a URL cannot be bound."""
        config, reactor = self._config, self._reactor
        if config.listen_metrics_urls and not self._ports:
            log_rejection = partial(log_rejected_connection, self._log, "client")
            secure = wrap_in_tls(reactor, self._factory, client_tls_options(config), log_rejection)
            self._ports = listen(reactor, config.metrics_addresses, self._factory, secure, LISTEN_BACKLOG)

    def close(self) -> Deferred[Any]:
        """Stop listening, and close the connections.  May be called more than once."""
        ports, self._ports = self._ports, []
        connections: list[Any] = [*self._factory.sniffing_connections, *self._factory.connections]
        for connection in [*connections, *self._site.protocols]:
            connection.transport.abortConnection()
        closed = gatherResults([maybeDeferred(port.stopListening) for port in ports], consumeErrors=True)
        return Deferred.fromCoroutine(run_to_end(closed))


class _ProbeResource(Resource):
    isLeaf = True

    def render(self, request: Request) -> bytes:
        if request.path == b"/livez" or request.path.startswith(b"/livez/"):
            return text(request, b"ok\n")
        return error(request, 503, b"the member is waiting to restore a backup, or to join its cluster\n")
