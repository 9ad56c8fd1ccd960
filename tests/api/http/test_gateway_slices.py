"""Large JSON requests and stream messages are converted in slices, with the same result as small ones."""

from __future__ import annotations

import json
from base64 import b64encode
from random import Random
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.api.http.gateway_case import GatewayCase
from tests.api.http.test_gateway_streams import results
from tests.tiers import extended
from twistedetcd.api.http.gateway import call, incoming, mapping
from twistedetcd.api.http.gateway.sliced_json import SlicedJSONParser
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


class SlicedCallTests(GatewayCase):
    def setUp(self) -> None:
        super().setUp()
        self.patch(incoming, "JSON_SLICE_BYTES", 100)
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
