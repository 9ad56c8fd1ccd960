"""An HTTP/1.1 client with size and time limits."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from OpenSSL.SSL import Error as TLSError
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.error import ConnectError, ConnectingCancelledError, ConnectionDone, DNSLookupError
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import (
    URI,
    Agent,
    HTTPConnectionPool,
    RequestTransmissionFailed,
    ResponseDone,
    ResponseFailed,
)
from twisted.web.http import PotentialDataLoss
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory, IBodyProducer, IResponse
from zope.interface import implementer

RESPONSE_BYTES_MAX = 1 << 20
RESPONSE_TIMEOUT_SECONDS = 10.0
"""Timeout for a complete response."""


_REQUEST_ERROR_TYPES = (
    CancelledError,
    ConnectError,
    ConnectingCancelledError,
    DNSLookupError,
    RequestTransmissionFailed,
    ResponseFailed,
    TLSError,
)


class HTTPResponse(NamedTuple):
    """A successful HTTP response."""

    body: bytes
    headers: Mapping[str, str]
    """The first value of each header, by lowercase name."""


class HTTPRequestError(Exception):
    """A request failed, or its response was not a complete one with status 200."""


def _describe_request_error(error: Exception) -> str:
    reasons: list[Failure] = getattr(error, "reasons", [])  # Twisted may wrap several failures
    text = "; ".join(reason.getErrorMessage() for reason in reasons) or str(error)
    return text or type(error).__name__


def _make_timeout_failure(result: object, seconds: float) -> Failure:
    return Failure(HTTPRequestError(f"no response within {seconds:g} s"))


@implementer(IAgentEndpointFactory, IStreamClientEndpoint)
class _QuietEndpoint:
    """The endpoint for every URI.  It keeps Twisted from logging the start and stop of each factory."""

    def __init__(self, endpoint: IStreamClientEndpoint) -> None:
        self._endpoint = endpoint

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:
        return self

    def connect(self, protocolFactory: Any) -> Deferred[Any]:
        protocolFactory.noisy = False
        return self._endpoint.connect(protocolFactory)


class HTTPClient:
    """
    Sends requests, each on a new connection.

    The path of a request is separate from the server's URL, because the URL of a Unix socket has its own.

    Args:
        reactor: Schedules timeouts.
        endpoint: Returns the endpoint of a server's URL.
        timeout_seconds: How long a request may take in all.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        endpoint: Callable[[str], IStreamClientEndpoint],
        timeout_seconds: float = RESPONSE_TIMEOUT_SECONDS,
    ) -> None:
        self._reactor: Any = reactor
        self._endpoint_for_url = endpoint
        self._timeout_seconds = timeout_seconds

    async def get(self, url: str, path: str = "") -> HTTPResponse:
        """Fetch ``path`` at ``url``; raise `HTTPRequestError` on failure, timeout or an oversized body."""
        return await self._request(b"GET", url, path)

    async def post_json(self, url: str, body: bytes, path: str = "") -> HTTPResponse:
        """Post encoded JSON to ``path`` at ``url``; the errors are those of `get`."""
        headers = Headers({b"content-type": [b"application/json"]})
        return await self._request(b"POST", url, path, headers, _BytesProducer(body))

    async def _request(self, method: bytes, url: str, path: str, *content: Any) -> HTTPResponse:
        fetching = Deferred.fromCoroutine(self._request_without_timeout(method, url, path, *content))
        return await fetching.addTimeout(self._timeout_seconds, self._reactor, _make_timeout_failure)

    async def _request_without_timeout(
        self, method: bytes, url: str, path: str, *content: Any
    ) -> HTTPResponse:
        agent = Agent.usingEndpointFactory(
            self._reactor,
            _QuietEndpoint(self._endpoint_for_url(url)),
            HTTPConnectionPool(self._reactor, persistent=False),
        )
        origin = "http://localhost" if url.startswith(("unix:", "unixs:")) else url  # a socket has no host
        try:
            response: IResponse = await agent.request(method, f"{origin}{path}".encode(), *content)
        except _REQUEST_ERROR_TYPES as error:
            raise HTTPRequestError(_describe_request_error(error)) from error
        body: Deferred[bytes] = Deferred(lambda _: reader.close())
        reader = _ResponseBodyReader(body)
        response.deliverBody(reader)
        data = await body
        if response.code != 200:
            raise HTTPRequestError(f"status {response.code}: {data[:200].decode(errors='replace').strip()}")
        headers = {
            name.decode("latin-1").lower(): values[0].decode("latin-1")
            for name, values in response.headers.getAllRawHeaders()
        }
        return HTTPResponse(data, headers)


@implementer(IBodyProducer)
class _BytesProducer:
    """Writes a small request body at once.  Twisted's ``FileBodyProducer`` would use the global reactor."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self.length = len(body)

    def startProducing(self, consumer: Any) -> Deferred[None]:
        consumer.write(self._body)
        return succeed(None)

    def pauseProducing(self) -> None:
        """Do nothing: the body has been written."""

    resumeProducing = stopProducing = pauseProducing


class _ResponseBodyReader(Protocol):
    transport: Any

    def __init__(self, done: Deferred[bytes]) -> None:
        self._body_deferred: Deferred[bytes] | None = done
        self._received_body = bytearray()

    def dataReceived(self, data: bytes) -> None:
        self._received_body += data
        if len(self._received_body) > RESPONSE_BYTES_MAX and self._body_deferred is not None:
            done = self._body_deferred
            self.close()
            done.errback(HTTPRequestError(f"response has more than {RESPONSE_BYTES_MAX} bytes"))

    def close(self) -> None:
        """Close the connection, since the response might never end."""
        self._body_deferred = None
        self.transport.loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._body_deferred is None:
            return
        if reason.check(ResponseDone, PotentialDataLoss):
            self._body_deferred.callback(bytes(self._received_body))
        elif reason.check(ConnectionDone):
            self._body_deferred.errback(HTTPRequestError("response is truncated"))
        else:
            self._body_deferred.errback(HTTPRequestError(reason.getErrorMessage()))
