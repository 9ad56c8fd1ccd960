"""JSON gateway requests whose body is streamed while responses are being sent."""

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.gateway_case import MESSAGE_BYTES_MAX, GatewayCase
from tests.protocols.client import START, Responses, data, headers
from tests.tiers import extended
from twistedetcd.api.http.gateway.incoming import JSONDocumentSplitter
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn

CREATE_A, CREATE_B = ({"create_request": {"key": key}} for key in ("YQ==", "Yg=="))


def chunk(document: Any) -> bytes:
    """Frame bytes or a JSON document as an HTTP/1.1 chunk."""
    text = document if isinstance(document, bytes) else json.dumps(document).encode()
    return b"%x\r\n%b\r\n" % (len(text), text)


END = b"0\r\n\r\n"


def results(transport: StringTransport) -> list[Any]:
    """Return the JSON documents in a response."""
    return [json.loads(line) for line in transport.value().split(b"\r\n") if line.startswith(b"{")]


class DocumentSplittingTests(SynchronousTestCase):
    """Splitting a body into JSON documents."""

    def test_json_documents_are_split_correctly_at_any_chunk_size(self) -> None:
        """Brackets and escaped quotes inside strings are ignored."""
        whole = [rb'{"a": "}\"]\\", "b": [{}, "{"]}', b"{}", rb'{"\\\"{": {"c": []}}']
        body = b" \r\n" + b"\n ".join(whole) + b"\n"
        for length in range(1, len(body) + 1):
            documents, found = JSONDocumentSplitter(), []
            for at in range(0, len(body), length):
                found += documents.split(body[at : at + length])
            self.assertEqual((whole, b""), (found, documents.buffer), length)

    def test_json_splitter_yields_trailing_non_object_input_unchanged(self) -> None:
        for garbage in (b"x{}", b"[{}]", b'"{}"', b"1", b"}{}", b"\\{}"):
            self.assertEqual([b"{}", garbage], list(JSONDocumentSplitter().split(b"{} " + garbage)))


class StreamTests(GatewayCase):
    """A body without a Content-Length is processed as it arrives."""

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
        """Run the reactor turns that a large body needs."""
        self.running.clock.advance(0)

    def grant(self) -> str:
        """A new lease."""
        lease_id: str = self.post("/v3/lease/grant", {"TTL": 60})[1]["ID"]
        return lease_id

    def test_one_chunked_request_can_create_several_watches_over_time(self) -> None:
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
            event["kv"]["key"] for line in results(transport)[2:] for event in line["result"]["events"]
        ])  # fmt: skip
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_keepalive_stream_renews_per_message_and_ends_with_the_request(self) -> None:
        lease = self.grant()
        protocol, transport = self.open("/v3/lease/keepalive", {"ID": lease})
        for count in (1, 2):
            self.assertEqual([(lease, "60")] * count, [
                (response["result"]["ID"], response["result"]["TTL"]) for response in results(transport)
            ])  # fmt: skip
            self.assertFalse(transport.disconnecting)
            protocol.dataReceived(chunk({"ID": lease}))
            self.running.end_turn()
        protocol.dataReceived(END)
        self.running.end_turn()
        self.assertTrue(transport.value().endswith(END))
        self.assertTrue(transport.disconnecting)

    def test_json_watch_stream_accepts_several_requests_over_http2(self) -> None:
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
            responses = Responses().take(transport.value())
            self.assertEqual(number, responses[1].body.count(b'"created":true'), responses[1].body)
        self.assertFalse(responses[1].ended)

    def test_stream_rejected_before_its_body_ends_closes_the_connection(self) -> None:
        self.running.auth.add_user("root", b"", True)
        self.running.auth.grant_role("root", "root")
        self.running.auth.enable()
        protocol, transport = self.connect()
        protocol.dataReceived(
            b"POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
            b"Authorization: no\r\n\r\n" + chunk({"ID": "1"}) + chunk({"ID": "1"}) + END
        )
        self.running.end_turn()
        [response] = results(transport)
        self.assertEqual(16, response["error"]["code"])
        self.assertIn(b" 401 ", transport.value())
        self.assertIn(b"Connection: close", transport.value())
        self.assertTrue(transport.disconnecting)

    def test_invalid_message_silently_ends_the_input_but_the_watch_continues(self) -> None:
        """etcd does the same."""
        protocol, transport = self.open("/v3/watch", CREATE_A, b'{"create_request": 5}', CREATE_B)
        self.assertEqual(1, len(results(transport)))
        protocol.dataReceived(chunk(b"{" * 10_000))
        self.pump()
        self.assertEqual(0, self.site.buffered_body_bytes)
        self.post("/v3/kv/put", {"key": "YQ=="})
        self.assertEqual(2, len(results(transport)))

    def test_too_deeply_nested_message_is_dropped_without_closing_the_stream(self) -> None:
        protocol, transport = self.open("/v3/watch", CREATE_A)
        for letter in b'{"a":' * 10_000 + b"1" + b"}" * 10_000:
            protocol.dataReceived(chunk(bytes([letter])))
        self.pump()
        self.assertEqual(0, self.site.buffered_body_bytes)
        self.assertEqual(1, len(results(transport)))
        self.assertFalse(transport.disconnecting)

    def test_size_limit_applies_per_message_and_not_to_the_whole_body(self) -> None:
        protocol, transport = self.open("/v3/watch", *([b" " * MESSAGE_BYTES_MAX] * 3), CREATE_A)
        self.pump()
        self.assertTrue(results(transport)[0]["result"]["created"])
        piece = b"A" * (MESSAGE_BYTES_MAX // 2)
        protocol.dataReceived(chunk(b'{"create_request": {"key": "' + piece))
        self.pump()
        self.assertLess(len(piece), self.site.buffered_body_bytes)
        for _ in range(4):
            protocol.dataReceived(chunk(piece))
            self.pump()
        self.assertEqual(0, self.site.buffered_body_bytes)
        self.assertEqual(8, results(transport)[1]["error"]["code"])
        self.assertTrue(transport.disconnecting)
        self.assertEqual({}, self.running.member.streams._streams)

    @extended
    def test_burst_of_messages_pauses_reading_and_spans_reactor_turns(self) -> None:
        protocol, transport = self.open("/v3/watch")
        requests = 10_000
        protocol.dataReceived(chunk(b'{"create_request":{}}' * requests) + END)
        self.assertEqual("paused", transport.producerState)
        self.assertLess(transport.value().count(b'"created":true'), requests // 40)
        self.pump()
        self.assertEqual(requests, transport.value().count(b'"created":true'))
        self.assertEqual(("producing", 0), (transport.producerState, self.site.buffered_body_bytes))
        protocol.dataReceived(b"GET /version HTTP/1.1\r\n\r\n")  # not before the watch has ended
        self.assertNotIn(b"etcdserver", transport.value())

    @extended
    def test_disconnect_discards_the_unprocessed_stream_messages(self) -> None:
        protocol, _ = self.open("/v3/watch", b'{"create_request":{}}' * 10_000)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.clock.advance(0)
        self.assertEqual({}, self.running.member.streams._streams)
        self.assertEqual(0, self.site.buffered_body_bytes)

    def test_connection_is_closed_when_total_buffered_bodies_exceed_the_limit(self) -> None:
        protocol, transport = self.open("/v3/watch", CREATE_A, b'{"a": "')
        self.assertEqual(7, self.site.buffered_body_bytes)
        self.site.buffered_body_bytes += 256 << 20
        protocol.dataReceived(chunk(b"A"))
        self.assertTrue(transport.disconnecting)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual(256 << 20, self.site.buffered_body_bytes)
        self.assertEqual({}, self.running.member.streams._streams)

    def test_chunked_unary_call_waits_for_the_whole_body_or_times_out(self) -> None:
        protocol, transport = self.open("/v3/kv/put", b'{"key": ', b'"YQ=="')
        self.assertEqual(b"", transport.value())
        protocol.dataReceived(chunk(b"}") + END)
        self.running.end_turn()
        self.assertEqual("2", results(transport)[0]["header"]["revision"])
        self.assertFalse(transport.disconnecting)
        _, transport = self.open("/v3/kv/put", b'{"key": ')
        self.running.clock.advance(60)
        self.assertTrue(transport.disconnecting)

    def test_input_is_paused_while_the_client_does_not_read_responses(self) -> None:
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
