"""The HTTP/1.1 client and its size and time limits."""

from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.http1.client import (
    RESPONSE_BYTES_MAX,
    RESPONSE_TIMEOUT_SECONDS,
    HTTPClient,
    HTTPRequestError,
    HTTPResponse,
)
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork

URL = "http://10.0.0.1:2380/2"


class Server(Protocol):
    """Sends a canned response to any request."""

    transport: Any
    request = b""
    response = b""
    keeps_open = False

    def dataReceived(self, data: bytes) -> None:
        type(self).request += data
        if self.request.endswith(b"\r\n\r\n"):
            self.transport.write(self.response)
            if not self.keeps_open:
                self.transport.loseConnection()


class HTTPClientTests(SynchronousTestCase):
    """GET requests against a server with a canned response."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.client = HTTPClient(self.clock, self.network.at(1).endpoint)

    def get(self, response: bytes, keeps_open: bool = False) -> Deferred[HTTPResponse]:
        served = type("Served", (Server,), {"response": response, "keeps_open": keeps_open})
        self.served = served
        self.network.listen(2, Factory.forProtocol(served))
        self.addCleanup(self.network.stop_listening, 2)
        fetching = Deferred.fromCoroutine(self.client.get(URL))
        self.clock.advance(1.0)
        return fetching

    def failure_message(self, fetching: Deferred[HTTPResponse]) -> str:
        return str(self.failureResultOf(fetching, HTTPRequestError).value)

    def test_path_of_a_request_is_not_part_of_the_dialed_url(self) -> None:
        for url, host in (
            ("https://m1:2380", b"m1:2380"),
            ("unix://m1:2380", b"localhost"),
            ("unixs:///run/a b", b"localhost"),
        ):
            transport = StringTransport()

            def connect(factory: Any, transport: StringTransport = transport) -> Deferred[Any]:
                protocol = factory.buildProtocol(None)
                protocol.makeConnection(transport)
                return succeed(protocol)

            endpoints: dict[str, Any] = {url: SimpleNamespace(connect=connect)}
            client = HTTPClient(self.clock, endpoints.__getitem__)
            self.assertNoResult(Deferred.fromCoroutine(client.get(url, "/members")))
            self.assertIn(b"GET /members HTTP/1.1\r\n", transport.value())
            self.assertIn(b"Host: %s\r\n" % host, transport.value())

    def test_get_returns_body_and_headers_and_closes_the_connection(self) -> None:
        page = self.successResultOf(
            self.get(b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: abc\r\nContent-Length: 4\r\n\r\npage")
        )
        self.assertEqual((b"page", "abc"), (page.body, page.headers["x-etcd-cluster-id"]))
        self.assertTrue(self.served.request.startswith(b"GET /2 HTTP/1.1\r\n"), self.served.request)
        self.assertEqual([], self.network.ends)

    def test_non_200_status_fails_with_the_status_and_body(self) -> None:
        text = self.failure_message(self.get(b"HTTP/1.1 404 Not Found\r\nContent-Length: 4\r\n\r\nnone"))
        self.assertEqual("status 404: none", text)

    def test_truncated_response_fails_the_request(self) -> None:
        self.failure_message(self.get(b"HTTP/1.1 200 OK\r\nContent-Length: 40\r\n\r\nhalf"))

    def test_non_http_response_fails_the_request(self) -> None:
        self.failure_message(self.get(b"\0\0\0\5nope"))

    def test_oversized_response_fails_and_closes_the_connection(self) -> None:
        response = b"HTTP/1.1 200 OK\r\n\r\n" + bytes(RESPONSE_BYTES_MAX + 1)
        self.assertIn("more than 1048576 bytes", self.failure_message(self.get(response, keeps_open=True)))
        self.clock.advance(1.0)
        self.assertEqual([], self.network.ends)

    def test_slow_response_times_out_and_closes_the_connection(self) -> None:
        fetching = self.get(b"", keeps_open=True)
        self.clock.advance(RESPONSE_TIMEOUT_SECONDS)
        self.assertEqual("no response within 10 s", self.failure_message(fetching))
        self.clock.advance(1.0)
        self.assertEqual([], self.network.ends)

    def test_cancelling_the_request_closes_the_connection(self) -> None:
        fetching = self.get(b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\ndrop by drop", keeps_open=True)
        fetching.cancel()
        self.clock.advance(1.0)
        self.failureResultOf(fetching)
        self.assertEqual([], self.network.ends)

    def test_refused_connection_fails_the_request(self) -> None:
        self.failure_message(Deferred.fromCoroutine(self.client.get("http://10.0.0.1:2380/3")))
