"""Requests with a head that has come before are answered as if it were read again."""

from __future__ import annotations

import json
import re
from itertools import pairwise
from random import Random
from typing import Any
from unittest import mock

import h11
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from tests.api.http.test_gateway import GatewayCase
from twistedetcd.protocols.http1.header_cache import HEADS_MAX, WHOLE_BYTES_MAX, HeaderCache, Repeat, Repeated

SEEDS = 25


def request(path: str, body: Any, *headers: str) -> bytes:
    """A request as a program sends it."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    lines = [f"POST {path} HTTP/1.1", "Host: x", f"Content-Length: {len(data)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + data


REQUESTS = (
    request("/v3/kv/put", {"key": "YQ==", "value": "MQ=="}),
    request("/v3/kv/put", {"key": "YQ==", "value": "Mg=="}),
    request("/v3/kv/put", {"key": "YQ==", "value": "!!!!"}),
    request("/v3/kv/range", {"key": "YQ=="}),
    request("/v3/kv/range", {"key": "Yg=="}),
    request("/v3/kv/range", {"key": "YQ=="}, "Origin: https://a"),
    request("/v3/kv/range", b""),
    request("/v3/kv/range", b"{{{{"),
    request("/v3/kv/range", b"    "),
    request("/v3/lease/revoke", {"ID": 5}),
    request("/v3/kv/range", {"key": "YQ=="}, "Authorization: nobody"),
    request("/v3/nowhere", {"key": "YQ=="}),
    b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n",
    b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
)


BODIES = (b'{"key":"YQ=="}', b'{"key":"Yg=="}', b"", b'{"key":"YQ', b"[]", b'{"key":"YQ=="}{"key":"Yg=="}')
PADDING = (b"", b"", b"", b" ", b"\r\n\r\n", b"\n\n", b"\x0b", b"\xff")
LENGTHS = (0, 0, 0, 9, 10, 99, 100, 999, 1000, WHOLE_BYTES_MAX - 1, WHOLE_BYTES_MAX, WHOLE_BYTES_MAX + 1)
FIELDS = (
    b"Host: y",
    b"Origin: https://a",
    b"Authorization: x",
    b"X-Folded: a\r\n b",
    b"X-Empty:",
    b"Grpc-Metadata-Client-Api-Version: \xff",
    b"Grpc-Metadata-Client-Api-Version: 3.6",
    b"Connection: keep-alive",
    b"Connection: close",
    b"Expect: 100-continue",
    b"Content-Length: 2",
    b"Transfer-Encoding: identity",
    b"Transfer-Encoding: chunked",
    b"no colon",
)


def generated_request(draw):
    """A range request with a padded body, and with padded, duplicate, reordered or conflicting headers."""
    body = (draw.choice(PADDING) + draw.choice(BODIES) + draw.choice(PADDING)).ljust(draw.choice(LENGTHS))
    length = draw.choice((b"Content-Length: %d", b"content-length:%09d", b"CONTENT-LENGTH: \t%d ")) % len(
        body
    )
    fields = [b"Host: x", length, *draw.choices(FIELDS, k=draw.randrange(3))]
    draw.shuffle(fields)
    first = draw.choice((b"", b"", b"\r\n")) + b"POST /v3/kv/range HTTP/1.%d" % (draw.random() < 0.9)
    return b"\r\n".join([first, *fields, b"", body])


class RepeatsTests(GatewayCase):
    """Two connections to one member: one of them never has a known head."""

    def answers(self, pieces: list[bytes]) -> bytes:
        """All that comes back, but for the time of day and what each answer makes of the store."""
        self.post("/v3/kv/put", {"key": "YQ==", "value": "MA=="})
        protocol, transport = self.connect()
        for piece in pieces:
            protocol.dataReceived(piece)
            self.running.end_turn()
        for _ in range(2 * len(REQUESTS)):
            self.running.end_turn()
        said = re.sub(rb"Date: [^\r]*\r\n", b"", transport.value())
        said = re.sub(rb'"(revision|mod_revision|version|create_revision)":"\d+"', b"", said)
        protocol.connectionLost(Failure(ConnectionDone()))
        heads = re.sub(rb"Content-Length: \d+\r\n", b"", said).split(b"HTTP/1.1 ")
        return b"|".join([b"\r\n".join(sorted(head.split(b"\r\n"))) for head in heads])

    def test_the_same(self) -> None:
        """However requests are cut, and whether or not a client waits for answers."""
        self.answers([REQUESTS[0]])
        for seed in range(SEEDS):
            draw = Random(seed)
            whole = [draw.choice(REQUESTS) for _ in range(8)]
            pieces = []
            for one in whole:
                at = draw.choice((0, 0, one.find(b"\r\n\r\n") + 4, draw.randrange(len(one))))
                pieces += [part for part in (one[:at], one[at:]) if part]
            if draw.random() < 0.3:
                pieces = [b"".join(pieces)]
            got = self.answers(pieces)
            with mock.patch.object(HeaderCache, "find", return_value=None):
                self.assertEqual(self.answers(pieces), got, f"seed {seed}: {pieces}")

    def exchange(self, pieces):
        """Send input on a new connection; return the responses as h11 reads them, and the final state."""
        protocol, transport = self.connect()
        for piece in pieces:
            protocol.dataReceived(piece)
            self.running.end_turn()
        output, responses = transport.value(), []
        while output not in (b"", b"HTTP/1.1 100 Continue\r\n\r\n"):
            client = h11.Connection(h11.CLIENT)
            client.send(h11.Request(method="POST", target="/", headers=[("Host", "x")]))
            client.receive_data(output)
            client.receive_data(b"")
            while not isinstance(event := client.next_event(), h11.EndOfMessage):
                if isinstance(event, h11.Data):
                    responses.append(bytes(event.data))
                else:
                    responses.append((event.status_code, sorted(h for h in event.headers if h[0] != b"date")))
            output = client.trailing_data[0]
        protocol.connectionLost(Failure(ConnectionDone()))
        return responses, output, transport.disconnecting

    def test_generated_requests(self):
        """The cache agrees with the general parser on odd, malformed, truncated and pipelined requests."""
        self.post("/v3/kv/put", {"key": "YQ=="})
        hits = 0
        for seed in range(200):
            draw = Random(seed)
            whole = [generated_request(draw) for _ in range(2)]
            for one in whole:
                self.exchange([one])  # fills the cache
            sent = b"".join(draw.choices(whole, k=3))
            if draw.random() < 0.3:
                sent = sent[: draw.randrange(4, len(sent))]
            cuts = [0, *sorted(draw.sample(range(1, len(sent)), draw.randrange(3))), len(sent)]
            pieces = [sent[start:end] for start, end in pairwise(cuts)]
            with mock.patch("twistedetcd.protocols.http1.site.Repeated", wraps=Repeated) as cached:
                got = self.exchange(pieces)
            hits += cached.call_count
            with mock.patch.object(HeaderCache, "find", return_value=None):
                self.assertEqual(self.exchange(pieces), got, f"seed {seed}")
        self.assertGreater(hits, 100)

    def test_used(self) -> None:
        """The second request of a kind is not read by `twisted.web`, on whatever connection it comes."""
        self.answers([REQUESTS[3]])
        with mock.patch("twisted.web.http.HTTPChannel.lineReceived", side_effect=AssertionError):
            self.assertIn(b"200 OK", self.answers([REQUESTS[3], REQUESTS[4], REQUESTS[3]]))

    def test_buffers_are_released(self):
        """A finished request keeps neither its response nor the input that followed it."""
        repeated = Repeated(Repeat(0, b"", mock.Mock()), mock.Mock())
        repeated.data_received(b"next request")
        repeated.write(b"response")
        repeated.finish()
        self.assertEqual((b"", b""), (repeated._body, repeated.rest))

    def test_lost(self) -> None:
        """A client that hangs up meanwhile gets no answer, and the member goes on."""
        self.answers([REQUESTS[3]])
        protocol, transport = self.connect()
        protocol.dataReceived(REQUESTS[3])
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.end_turn()
        self.assertEqual(b"", transport.value())
        self.assertIn(b"200 OK", self.answers([REQUESTS[3]]))

    def test_hung_up(self) -> None:
        """A client that will send no more has hung up on its call, whether its head was known or not."""
        self.post("/v3/lease/grant", {"ID": 1, "TTL": 100})
        self.post("/v3/lock/lock", {"name": "TA==", "lease": 1})
        for _ in range(2):
            protocol, transport = self.connect()
            protocol.dataReceived(request("/v3/lock/lock", {"name": "TA=="}))
            self.running.end_turn()
            protocol.readConnectionLost()
            self.assertTrue(transport.disconnecting)
            protocol.connectionLost(Failure(ConnectionDone()))
            self.running.pump(0.1)
            self.assertEqual(1, self.running.store.count(b"L/", b"L0"), "it has left the queue")

    def test_bounded(self) -> None:
        """However many heads come, few are remembered."""
        protocol, _ = self.connect()
        for number in range(HEADS_MAX + 10):
            protocol.dataReceived(request("/v3/kv/range", {"key": "YQ=="}, f"X-Request-Id: {number}"))
            self.running.end_turn()
        site: Any = self.site
        self.assertLess(len(site.repeats._known), 20)
