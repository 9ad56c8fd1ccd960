"""Requests of the JSON API that come bit by bit, and are answered meanwhile."""

from __future__ import annotations

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.test_gateway import MESSAGE_BYTES_MAX, GatewayCase
from tests.protocols.client import START, Responses, data, headers
from twistedetcd.api.http.gateway.incoming import Documents
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn

CREATE_A, CREATE_B = ({"create_request": {"key": key}} for key in ("YQ==", "Yg=="))


def chunk(document: Any) -> bytes:
    """A piece of a body, as HTTP/1.1 frames it; a document as JSON."""
    text = document if isinstance(document, bytes) else json.dumps(document).encode()
    return b"%x\r\n%b\r\n" % (len(text), text)


END = b"0\r\n\r\n"


def results(transport: StringTransport) -> list[Any]:
    """The documents of an answer."""
    return [json.loads(line) for line in transport.value().split(b"\r\n") if line.startswith(b"{")]


class DocumentsTests(SynchronousTestCase):
    """A document ends with its last bracket, however the pieces are cut."""

    def test_cuts(self) -> None:
        """Brackets and quotation marks in texts do not count."""
        whole = [rb'{"a": "}\"]\\", "b": [{}, "{"]}', b"{}", rb'{"\\\"{": {"c": []}}']
        body = b" \r\n" + b"\n ".join(whole) + b"\n"
        for length in range(1, len(body) + 1):
            documents, found = Documents(), []
            for at in range(0, len(body), length):
                found += documents.cut(body[at : at + length])
            self.assertEqual((whole, b""), (found, documents.held), length)

    def test_no_document(self) -> None:
        """What begins none comes last, as it is: nothing that follows it can be trusted."""
        for garbage in (b"x{}", b"[{}]", b'"{}"', b"1", b"}{}", b"\\{}"):
            self.assertEqual([b"{}", garbage], list(Documents().cut(b"{} " + garbage)))


class StreamTests(GatewayCase):
    """A body without a length is read as it comes."""

    def open(self, path: str, *pieces: Any) -> tuple[Any, StringTransport]:
        """Begin a request."""
        protocol, transport = self.connect()
        protocol.dataReceived(
            f"POST {path} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
        )
        for piece in pieces:
            protocol.dataReceived(chunk(piece))
        self.running.end_turn()
        return protocol, transport

    def pump(self) -> None:
        """As many turns as a large body takes."""
        self.running.clock.advance(0)

    def grant(self) -> str:
        """A new lease."""
        answer: str = self.post("/v3/lease/grant", {"TTL": 60})[1]["ID"]
        return answer

    def test_watch(self) -> None:
        """A client asks for a watch, hears of it, and asks for another one on the same request."""
        protocol, transport = self.open("/v3/watch", CREATE_A)
        [created] = results(transport)
        self.assertTrue(created["result"]["created"])
        self.running.clock.advance(24 * 3600)  # as long as it likes
        protocol.dataReceived(chunk(CREATE_B))
        self.running.end_turn()
        self.assertEqual("1", results(transport)[1]["result"]["watch_id"])
        for key in ("YQ==", "Yg=="):
            self.post("/v3/kv/put", {"key": key})
        self.assertEqual(["YQ==", "Yg=="], [
            event["kv"]["key"] for told in results(transport)[2:] for event in told["result"]["events"]
        ])  # fmt: skip
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_keepalive(self) -> None:
        """A lease is renewed as often as the client says; the answer ends after the request."""
        lease = self.grant()
        protocol, transport = self.open("/v3/lease/keepalive", {"ID": lease})
        for count in (1, 2):
            self.assertEqual([(lease, "60")] * count, [
                (told["result"]["ID"], told["result"]["TTL"]) for told in results(transport)
            ])  # fmt: skip
            self.assertFalse(transport.disconnecting)
            protocol.dataReceived(chunk({"ID": lease}))
            self.running.end_turn()
        protocol.dataReceived(END)
        self.running.end_turn()
        self.assertTrue(transport.value().endswith(END))
        self.assertTrue(transport.disconnecting)

    def test_http2(self) -> None:
        """The same over HTTP/2."""
        factory = ClientPortFactory(self.running.clock, Turn(self.running.clock), {}, self.site)
        protocol: Any = factory.buildProtocol(None)
        transport = StringTransport()
        protocol.makeConnection(transport)
        fields = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", b"/v3/watch"),
            (b":authority", b"x"),
        ]
        protocol.dataReceived(START + headers(1, fields))
        for number, request in enumerate((CREATE_A, CREATE_B), 1):
            protocol.dataReceived(data(1, json.dumps(request).encode(), end=False))
            self.running.end_turn()
            answers = Responses().take(transport.value())
            self.assertEqual(number, answers[1].body.count(b'"created":true'), answers[1].body)
        self.assertFalse(answers[1].ended)

    def test_refused(self) -> None:
        """An answer may end before its request: the connection does, too, and what still comes is dropped."""
        self.running.auth.add_user("root", b"", True)
        self.running.auth.grant_role("root", "root")
        self.running.auth.enable()
        protocol, transport = self.connect()
        protocol.dataReceived(
            b"POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
            b"Authorization: no\r\n\r\n" + chunk({"ID": "1"}) + chunk({"ID": "1"}) + END
        )
        self.running.end_turn()
        [told] = results(transport)
        self.assertEqual(16, told["error"]["code"])
        self.assertIn(b" 401 ", transport.value())
        self.assertIn(b"Connection: close", transport.value())
        self.assertTrue(transport.disconnecting)

    def test_no_document(self) -> None:
        """What is no request ends them, and nobody is told, as with etcd: a watch goes on."""
        protocol, transport = self.open("/v3/watch", CREATE_A, b'{"create_request": 5}', CREATE_B)
        self.assertEqual(1, len(results(transport)))
        protocol.dataReceived(chunk(b"{" * 10_000))
        self.pump()
        self.assertEqual(0, self.site.held)
        self.post("/v3/kv/put", {"key": "YQ=="})
        self.assertEqual(2, len(results(transport)))

    def test_deep(self) -> None:
        """So does one that is nested too deep, also if it comes by bytes."""
        protocol, transport = self.open("/v3/watch", CREATE_A)
        for letter in b'{"a":' * 10_000 + b"1" + b"}" * 10_000:
            protocol.dataReceived(chunk(bytes([letter])))
        self.assertEqual(0, self.site.held)
        self.assertEqual(1, len(results(transport)))
        self.assertFalse(transport.disconnecting)

    def test_long(self) -> None:
        """What is kept of a request has a limit, and is let go with it; the whole body has none."""
        protocol, transport = self.open("/v3/watch", *([b" " * MESSAGE_BYTES_MAX] * 3), CREATE_A)
        self.pump()
        self.assertTrue(results(transport)[0]["result"]["created"])
        piece = b"A" * (MESSAGE_BYTES_MAX // 2)
        protocol.dataReceived(chunk(b'{"create_request": {"key": "' + piece))
        self.pump()
        self.assertLess(len(piece), self.site.held)
        for _ in range(4):
            protocol.dataReceived(chunk(piece))
            self.pump()
        self.assertEqual(0, self.site.held)
        self.assertEqual(8, results(transport)[1]["error"]["code"])
        self.assertTrue(transport.disconnecting)
        self.assertEqual({}, self.running.member.streams._streams)

    def test_flood(self) -> None:
        """However many requests come at once, others have their turns between them, and no more is read."""
        protocol, transport = self.open("/v3/watch")
        requests = 10_000
        protocol.dataReceived(chunk(b'{"create_request":{}}' * requests) + END)
        self.assertEqual("paused", transport.producerState)
        self.assertLess(transport.value().count(b'"created":true'), requests // 40)
        self.pump()
        self.assertEqual(requests, transport.value().count(b'"created":true'))
        self.assertEqual(("producing", 0), (transport.producerState, self.site.held))
        protocol.dataReceived(b"GET /version HTTP/1.1\r\n\r\n")  # not before the watch has ended
        self.assertNotIn(b"etcdserver", transport.value())

    def test_gone(self) -> None:
        """Who hangs up is not served any further."""
        protocol, _ = self.open("/v3/watch", b'{"create_request":{}}' * 10_000)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.clock.advance(0)
        self.assertEqual({}, self.running.member.streams._streams)
        self.assertEqual(0, self.site.held)

    def test_all_together(self) -> None:
        """Requests that are being received have a limit together, and do not outlive their connections."""
        protocol, transport = self.open("/v3/watch", CREATE_A, b'{"a": "')
        self.assertEqual(7, self.site.held)
        self.site.held += 256 << 20
        protocol.dataReceived(chunk(b"A"))
        self.assertTrue(transport.disconnecting)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(256 << 20, self.site.held)
        self.assertEqual({}, self.running.member.streams._streams)

    def test_unary(self) -> None:
        """Others are answered at their end, and not waited for without end."""
        protocol, transport = self.open("/v3/kv/put", b'{"key": ', b'"YQ=="')
        self.assertEqual(b"", transport.value())
        protocol.dataReceived(chunk(b"}") + END)
        self.running.end_turn()
        self.assertEqual("2", results(transport)[0]["header"]["revision"])
        self.assertFalse(transport.disconnecting)
        _, transport = self.open("/v3/kv/put", b'{"key": ')
        self.running.clock.advance(60)
        self.assertTrue(transport.disconnecting)

    def test_not_read(self) -> None:
        """Who does not read is not read either, and goes on where it stopped."""
        protocol, transport = self.open("/v3/watch", CREATE_A)
        transport.producer.pauseProducing()
        self.assertEqual("paused", transport.producerState)
        transport.producer.resumeProducing()
        self.assertEqual("producing", transport.producerState)
        request = protocol.requests[0]
        for first, second in ((transport.producer, request), (request, transport.producer)):
            first.pauseProducing()
            second.pauseProducing()
            second.resumeProducing()
            self.assertEqual("paused", transport.producerState, "there is another reason")
            first.resumeProducing()
            self.assertEqual("producing", transport.producerState)
