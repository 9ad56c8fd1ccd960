"""Large JSON requests and stream messages are converted in slices, with the same result as small ones."""

import json
from base64 import b64encode
from random import Random
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from wsproto.events import TextMessage

from tests.api.http.gateway_case import MESSAGE_BYTES_MAX, GatewayCase
from tests.api.http.test_gateway_streams import END, chunk, results
from tests.api.http.test_gateway_websocket import Browser
from tests.tiers import extended
from twistedetcd.api import large_requests
from twistedetcd.api.http.gateway import call, incoming, mapping
from twistedetcd.api.http.gateway.sliced_json import SlicedJSONParser
from twistedetcd.errors import StoppedError
from twistedetcd.pb.rpc_pb2 import TxnRequest, WatchResponse
from twistedetcd.util.work import SLICE_KEYS, run_to_completion

DECODER = json.JSONDecoder(object_pairs_hook=tuple)
KEYS = [b64encode(b"%03d" % number).decode() for number in range(50)]
PUTS = json.dumps({"success": [{"request_put": {"key": key}} for key in KEYS]}).encode()
WATCH = b'{"create_request": {"key": "AA==", "range_end": "AA=="}}'


def random_value(random: Random, depth: int) -> Any:
    if not depth or random.random() < 0.2:
        return random.choice([None, True, 123456, -1.5e30, "", 'a"]}\\,é'])
    members = [random_value(random, depth - 1) for _ in range(random.randrange(4))]
    return members if random.random() < 0.5 else dict(zip('a}"', members, strict=False))


@extended
class ParserTests(SynchronousTestCase):
    @extended
    def test_sliced_parser_accepts_and_rejects_what_the_standard_parser_does(self) -> None:
        random = Random(1)
        for _ in range(4000):
            text = json.dumps(random_value(random, 4), indent=random.choice((None, 1)))
            if random.random() < 0.6:
                at = random.randrange(len(text))
                text = text[:at] + random.choice(["", *',:[]{}" 1']) + text[at + random.choice((0, 1, 999)) :]
            parsing = SlicedJSONParser(DECODER, text, random.randint(1, 60)).parse_value()
            try:
                expected, _ = DECODER.raw_decode(text.lstrip())
            except json.JSONDecodeError:
                self.assertRaises(json.JSONDecodeError, run_to_completion, parsing)
            else:
                self.assertEqual(expected, run_to_completion(parsing), text)

    def test_parsing_and_decoding_yield_inside_a_nested_transaction(self) -> None:
        operations = [{"request_put": {"value": "A" * 200}}] * (4 * SLICE_KEYS)
        body = json.dumps({"success": [{"request_txn": {"success": operations}}]}).encode()
        slices = len(list(mapping.parse_json_document(body)))
        self.assertGreaterEqual(slices, len(body) // mapping.JSON_SLICE_BYTES)
        document = run_to_completion(mapping.parse_json_document(body))
        self.assertEqual(4, len(list(mapping.decode(document, TxnRequest()))))

    def test_parser_yields_between_the_tiny_members_of_one_window(self) -> None:
        text = json.dumps([0] * 4 * SLICE_KEYS)
        parsing = SlicedJSONParser(DECODER, text, len(text) - 1).parse_value()
        self.assertGreaterEqual(len(list(parsing)), 3)

    def test_error_quotes_a_value_of_the_wrong_type_without_visiting_all_of_it(self) -> None:
        document = run_to_completion(mapping.parse_json_document(json.dumps([0] * 100).encode()))
        document.append(document)  # encoding this member would fail
        error = self.assertRaises(
            mapping.JSONMappingError, run_to_completion, mapping.decode(document, TxnRequest())
        )
        self.assertIn("[0, 0, 0", str(error))


class SlicedCallTests(GatewayCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(incoming, "BODY_SLICE_BYTES", 100)
        self.patch(mapping, "JSON_SLICE_BYTES", 100)
        self.patch(call, "SMALL_STREAM_MESSAGE_BYTES_MAX", 100)

    def settle(self) -> None:
        for _ in range(200):
            self.running.end_turn()
            self.running.pump(0.00001)

    def test_large_request_is_served(self) -> None:
        _, transport = self.begin("/v3/kv/txn", b" %b trailing" % PUTS)
        self.settle()
        self.assertEqual(len(KEYS), len(results(transport)[0]["responses"]))

    def test_error_late_in_a_large_request_is_reported_in_a_later_turn(self) -> None:
        for body in (PUTS[:-1], PUTS[:-1] + b', "failure": 1}'):
            _, transport = self.begin("/v3/kv/txn", body)
            self.assertEqual(b"", transport.value())
            self.settle()
            self.assertEqual(3, results(transport)[0]["code"])

    def test_request_is_dropped_if_its_client_disconnects_while_it_is_decoded(self) -> None:
        protocol, _ = self.begin("/v3/kv/txn", PUTS)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.settle()
        self.assertEqual(1, self.running.member.store.revision)

    def open_watch(self) -> tuple[Any, Any, call.JSONCall]:
        """Start a watch; return its protocol, its transport and its call."""
        calls: list[call.JSONCall] = []
        self.patch(call.JSONCall, "count_start", lambda started: calls.append(started))
        protocol, transport = self.begin("/v3/watch", WATCH)
        self.settle()
        transport.clear()
        return protocol, transport, calls[0]

    def test_watch_continues_after_a_large_revision(self) -> None:
        _, transport, _ = self.open_watch()
        for _ in range(2):
            self.begin("/v3/kv/txn", PUTS)
            self.settle()
        events = [event for line in results(transport) for event in line["result"]["events"]]
        self.assertEqual(KEYS * 2, [event["kv"]["key"] for event in events])

    def test_stream_keeps_its_order_and_ends_after_its_last_message(self) -> None:
        _, transport, stream = self.open_watch()
        reasons = ["a" * 200, "b", "c" * 200, "d"]
        for reason in reasons:
            self.assertGreater(stream.send(WatchResponse(cancel_reason=reason).SerializeToString()), 0)
        stream.finish()
        self.settle()
        self.assertEqual(reasons, [line["result"]["cancel_reason"] for line in results(transport)])
        self.assertTrue(stream.done)

    def test_encoding_stops_when_the_client_disconnects(self) -> None:
        protocol, transport, stream = self.open_watch()
        stream.send(WatchResponse(cancel_reason="a" * 200).SerializeToString())
        protocol.connectionLost(Failure(ConnectionDone()))
        self.settle()
        self.assertEqual(b"", transport.value())


def create(watch_id: int, filters: int = 0) -> bytes:
    """Return a watch request, which takes one more turn to decode for each `SLICE_KEYS` filters."""
    request = {"create_request": {"watch_id": watch_id, "filters": [0] * filters}}
    return json.dumps(request, separators=(",", ":")).encode()


def created_ids(responses: list[Any]) -> list[int]:
    return [int(response["result"]["watch_id"]) for response in responses]


LONG_CREATE = create(1, 5 * SLICE_KEYS)
SHORTER_CREATE = create(3, SLICE_KEYS + 1)
"""It takes two turns, but can arrive in the same slice of the body as the end of another message."""


class SlicedStreamMessageTests(GatewayCase):
    def open(self, path: str, body: bytes) -> tuple[Any, Any]:
        """Send part of a chunked body, and run the turns that split it into messages."""
        protocol, transport = self.connect()
        head = f"POST {path} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        protocol.dataReceived(head.encode() + chunk(body))
        for _ in range(len(LONG_CREATE) // incoming.BODY_SLICE_BYTES):
            self.running.one_turn()
        return protocol, transport

    def test_messages_keep_their_order_behind_one_that_takes_several_turns(self) -> None:
        messages = [LONG_CREATE, create(2), SHORTER_CREATE, *map(create, range(4, 100))]
        _, chunked = self.open("/v3/watch", b"".join(messages))
        self.assertEqual([], results(chunked))
        _, whole = self.begin("/v3/watch", b"".join(messages))
        browser = Browser(self, "/v3/watch")
        browser.receive()
        browser.send(*(TextMessage(message.decode()) for message in messages))
        for responses in (results(chunked), results(whole), browser.receive()):
            self.assertEqual(list(range(1, 100)), created_ids(responses))
        self.assertEqual(0, self.site.buffered_body_bytes)

    def test_small_chunks_of_one_read_are_served_over_several_turns_and_before_the_half_close(self) -> None:
        renewal = b'{"ID":"7"}'
        count = 4 * incoming.BODY_SLICE_BYTES // len(renewal)
        protocol, transport = self.open("/v3/lease/keepalive", renewal)
        protocol.dataReceived(chunk(renewal) * (count - 1) + END)
        self.assertGreater(self.site.buffered_body_bytes, 2 * incoming.BODY_SLICE_BYTES)
        self.running.end_turn()
        self.assertEqual(count, len(results(transport)))
        self.assertTrue(transport.value().endswith(END))

    def test_half_close_waits_for_the_message_before_it(self) -> None:
        renewal = b'{%b"ID":"7"}' % (b'"":0,' * 2 * SLICE_KEYS)
        protocol, chunked = self.open("/v3/lease/keepalive", renewal)
        protocol.dataReceived(END)
        self.assertEqual([], results(chunked))
        _, whole = self.begin("/v3/lease/keepalive", renewal)
        self.running.end_turn()
        for transport in (chunked, whole):
            self.assertEqual(["7"], [response["result"]["ID"] for response in results(transport)])
            self.assertTrue(transport.value().endswith(END))

    def test_stream_is_not_read_and_its_message_counts_as_buffered_while_it_is_decoded(self) -> None:
        protocol, transport = self.open("/v3/watch", LONG_CREATE)
        protocol.requests[0].resumeProducing()  # as a handler does when it has caught up
        protocol.dataReceived(chunk(create(2)))
        self.running.one_turn()
        self.assertEqual("paused", transport.producerState)
        self.assertEqual(len(LONG_CREATE + create(2)), self.site.buffered_body_bytes)
        self.running.end_turn()
        self.assertEqual(("producing", 0), (transport.producerState, self.site.buffered_body_bytes))

    def test_escape_sequence_may_be_cut_off_behind_a_message_that_is_decoded(self) -> None:
        protocol, transport = self.open("/v3/watch", LONG_CREATE + b'{"x":"\\')
        self.running.end_turn()
        protocol.dataReceived(chunk(b'"",' + create(2)[1:]))
        self.assertEqual([1, 2], created_ids(results(transport)))

    def test_error_late_in_a_message_drops_the_messages_behind_it(self) -> None:
        _, transport = self.open("/v3/watch", create(5) + LONG_CREATE.replace(b"0]", b"{}]") + create(2))
        self.running.end_turn()
        self.assertEqual([5], created_ids(results(transport)))
        self.assertFalse(transport.disconnecting)

    def test_size_limit_applies_to_a_message_that_takes_several_turns(self) -> None:
        key = b'"key":"%b",' % b64encode(bytes(MESSAGE_BYTES_MAX))
        _, transport = self.open("/v3/watch", LONG_CREATE.replace(b'"filters"', key + b'"filters"'))
        self.running.end_turn()
        self.assertEqual([8], [response["error"]["code"] for response in results(transport)])
        self.assertEqual({}, self.running.member.streams._streams)

    def test_decoding_stops_when_the_client_disconnects(self) -> None:
        protocol, transport = self.open("/v3/watch", LONG_CREATE)
        protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member._large_request_scheduler._unfinished_tasks)
        self.running.end_turn()
        self.assertEqual((b"", 0), (transport.value(), self.site.buffered_body_bytes))

    def test_decoding_continues_while_an_installation_aborts_the_reads(self) -> None:
        _, transport = self.open("/v3/watch", LONG_CREATE)
        member = self.running.member
        member.replace_store(lambda: (member.applied_index, member.applied_term))
        self.running.end_turn()
        self.assertEqual([1], created_ids(results(transport)))

    def test_short_request_of_several_slices_does_not_wait_for_larger_ones(self) -> None:
        def put(unknown_field_count: int) -> Any:
            return self.begin("/v3/kv/put", b'{%b"key":"aw=="}' % (b'"":0,' * unknown_field_count))[1]

        self.patch(large_requests, "SHORT_REQUEST_BYTES_MAX", 6 * 2 * SLICE_KEYS)
        larger = [put(20 * SLICE_KEYS) for _ in range(6)]
        short = put(2 * SLICE_KEYS)
        while not short.value():
            self.running.one_turn()
        self.assertEqual([], [transport for transport in larger if transport.value()])

    def test_stream_and_its_watches_end_if_the_member_aborts_the_decoding(self) -> None:
        _, transport = self.open("/v3/watch", LONG_CREATE)
        self.running.member._large_request_scheduler.stop()
        self.assertEqual(StoppedError.message, results(transport)[0]["error"]["message"])
        self.assertEqual({}, self.running.member.streams._streams)
