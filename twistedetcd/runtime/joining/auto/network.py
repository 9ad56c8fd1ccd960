"""The real network of ``--initial-cluster-state=auto``: HTTP on the peer port, under its TLS checks."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, gatherResults, maybeDeferred
from twisted.python.failure import Failure
from twisted.web.http import Request
from twisted.web.resource import Resource

from twistedetcd.api.http.auto_routes import AUTO_PATH_PREFIX, AutoClusterResource
from twistedetcd.api.http.page import PeerRoot, error
from twistedetcd.config import Config
from twistedetcd.peers.choice import open_peer_network
from twistedetcd.peers.limits import RPC_REQUEST_BYTES_MAX, PeerConnectionLimits
from twistedetcd.peers.native.connection import CloseReason, ConnectionOwner, PeerConnection
from twistedetcd.peers.native.frames import HELLO_BYTES_MAX, FrameKind, Hello
from twistedetcd.peers.outages import NO_DATA_REASON
from twistedetcd.peers.port import PeerPortFactory
from twistedetcd.peers.rafthttp.headers import CLUSTER_ID_HEADER
from twistedetcd.protocols.http1.client import HTTPRequestError
from twistedetcd.protocols.http1.request import RequestBodyPolicy
from twistedetcd.protocols.http1.site import BodyLimitingSite
from twistedetcd.runtime.joining.static import create_peer_http_client
from twistedetcd.runtime.joining.waiting import WaitingResponder
from twistedetcd.server.auto.messages import NotInAutoModeError, RequestError
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.waiters import run_to_end


class AutoNetwork:
    """Provides ``send`` and ``listen`` of `twistedetcd.runtime.joining.waiting.AutoEnvironment`."""

    def __init__(self, config: Config, reactor: Any) -> None:
        self._config = config
        self._reactor = reactor
        self._client = create_peer_http_client(config, reactor)

    def send(self, url: str, kind: str, body: bytes) -> Deferred[bytes]:
        """Send a request to a peer URL, and return the body of its response."""

        def cancel(result: Deferred[bytes]) -> None:
            result.errback(CancelledError())  # the client reports a cancelled request as a failed one
            posting.cancel()

        def on_failure(failure: Failure) -> None:
            if not result.called:
                reason = failure.getErrorMessage()
                refusal = RequestError(reason)
                if reason.startswith("status 404"):
                    refusal = NotInAutoModeError(
                        "it does not run with --initial-cluster-state=auto, or it is Go etcd"
                    )
                result.errback(refusal if failure.check(HTTPRequestError) else failure)

        result: Deferred[bytes] = Deferred(cancel)
        posting = Deferred.fromCoroutine(self._client.post_json(url, body, AUTO_PATH_PREFIX.decode() + kind))
        posting.addCallbacks(lambda response: result.callback(response.body), on_failure)
        return result

    def listen(self, responder: WaitingResponder) -> Callable[[], Deferred[Any]]:
        """Serve the peer URLs for a member without data, and return a function that closes them."""
        reactor = self._reactor
        policy = RequestBodyPolicy((AUTO_PATH_PREFIX,), RPC_REQUEST_BYTES_MAX)
        site = BodyLimitingSite(_WaitingRoot(responder), reactor, policy)
        factory = PeerPortFactory(reactor, _DialListener(reactor, responder), site, LogLimiter(reactor))
        ports = open_peer_network(self._config, reactor).listen(factory)

        async def close() -> None:
            closings: list[Deferred[Any]] = [maybeDeferred(port.stopListening) for port in ports]
            closings.append(factory.close_connections())
            await run_to_end(gatherResults(closings, consumeErrors=True))  # A cancelled port stays open.

        return lambda: Deferred.fromCoroutine(close())


class _DialListener(ConnectionOwner):
    """Notices and refuses handshakes in the native peer protocol.  The dialing member logs the refusal."""

    def __init__(self, reactor: Any, responder: WaitingResponder) -> None:
        self._reactor = reactor
        self._responder = responder

    def accepted(self) -> PeerConnection:
        return PeerConnection(self, self._reactor, PeerConnectionLimits(HELLO_BYTES_MAX))

    def greet(self, connection: PeerConnection, theirs: Hello) -> Hello:
        self._responder.dialed()
        raise CloseReason("waiting", NO_DATA_REASON)

    def opened(self, connection: PeerConnection) -> None:
        raise AssertionError("every handshake is refused")

    def taken(self, connection: PeerConnection, kind: FrameKind, body: bytes) -> None:
        raise AssertionError("every handshake is refused")


class _WaitingRoot(PeerRoot):
    """Serves the status requests of self-managing members, and refuses every other path."""

    def __init__(self, responder: WaitingResponder) -> None:
        super().__init__()
        self.putChild(AUTO_PATH_PREFIX.strip(b"/"), AutoClusterResource(responder))
        self._refusal = _NoDataResource(responder)

    def getChild(self, path: bytes, request: Request) -> Resource:
        return self._refusal


class _NoDataResource(Resource):
    """Notices and refuses the requests of etcd's peer protocol."""

    isLeaf = True

    def __init__(self, responder: WaitingResponder) -> None:
        super().__init__()
        self._responder = responder

    def render(self, request: Request) -> bytes | int:
        if request.getHeader(CLUSTER_ID_HEADER):
            self._responder.dialed()
        return error(request, 503, f"{NO_DATA_REASON}\n".encode())
