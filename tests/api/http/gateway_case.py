"""Base class for tests of the JSON API."""

import json
from typing import Any

from twisted.internet.testing import StringTransport

from tests.api.http.http_case import HTTPCase
from twistedetcd.api.http.gateway.resource import Gateway
from twistedetcd.api.http.routes import site
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics.calls import label
from twistedetcd.protocols.grpc.counting import CallCounters

MESSAGE_BYTES_MAX = 100_000


class GatewayCase(HTTPCase):
    """A member that serves the JSON gateway."""

    def setUp(self) -> None:
        super().setUp()
        self.site.doStop()
        member = self.running.member
        self.counters = CallCounters(label)
        gateway = Gateway(member, methods(member, 128), MESSAGE_BYTES_MAX, counters=self.counters)
        self.site = site(member, self.running.clock, gateway=gateway)
        self.site.doStart()

    def begin(self, path: str, body: bytes, *headers: str) -> tuple[Any, StringTransport]:
        """Send a request; the turn does not end yet."""
        protocol, transport = self.connect()
        lines = [f"POST {path} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}", *headers, "", ""]
        protocol.dataReceived("\r\n".join(lines).encode() + body)
        return protocol, transport

    def post(self, path: str, body: Any, *headers: str) -> tuple[int, Any]:
        """Send a request and return the HTTP status and the decoded JSON body."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        _, transport = self.begin(path, data, *headers)
        self.running.end_turn()
        head, _, response = transport.value().partition(b"\r\n\r\n")
        self.assertIn(b"Content-Type: application/json", head)
        return int(head.split()[1]), json.loads(response)
