"""A request whose headers are cached gets the same response as one that is parsed in full."""

import json
import re
from itertools import pairwise
from random import Random
from typing import Any
from unittest import mock

import h11
from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure

from tests.api.http.gateway_case import GatewayCase
from tests.tiers import extended
from twistedetcd.protocols.http1.header_cache import (
    FAST_PATH_BODY_BYTES_MAX,
    HEADER_CACHE_ENTRIES_MAX,
    CachedHeadersRequest,
    HeaderCache,
    HeaderCacheEntry,
)

SEEDS = 25


def request(path: str, body: Any, *headers: str) -> bytes:
    """Build a raw HTTP/1.1 POST request."""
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
LENGTHS = (
    0,
    0,
    0,
    9,
    10,
    99,
    100,
    999,
    1000,
    FAST_PATH_BODY_BYTES_MAX - 1,
    FAST_PATH_BODY_BYTES_MAX,
    FAST_PATH_BODY_BYTES_MAX + 1,
)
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


def generated_request(rng):
    """A range request with a padded body, and with padded, duplicate, reordered or conflicting headers."""
    body = (rng.choice(PADDING) + rng.choice(BODIES) + rng.choice(PADDING)).ljust(rng.choice(LENGTHS))
    length = rng.choice((b"Content-Length: %d", b"content-length:%09d", b"CONTENT-LENGTH: \t%d ")) % len(body)
    fields = [b"Host: x", length, *rng.choices(FIELDS, k=rng.randrange(3))]
    rng.shuffle(fields)
    first = rng.choice((b"", b"", b"\r\n")) + b"POST /v3/kv/range HTTP/1.%d" % (rng.random() < 0.9)
    return b"\r\n".join([first, *fields, b"", body])


class HeaderCacheTests(GatewayCase):
    """Compares connections with and without the header cache."""

    def normalized_output(self, pieces: list[bytes]) -> bytes:
        """Send input on a new connection; return the output without dates, revisions and lengths."""
        self.post("/v3/kv/put", {"key": "YQ==", "value": "MA=="})
        protocol, transport = self.connect()
        for piece in pieces:
            protocol.dataReceived(piece)
            self.running.end_turn()
        for _ in range(2 * len(REQUESTS)):
            self.running.end_turn()
        output = re.sub(rb"Date: [^\r]*\r\n", b"", transport.value())
        output = re.sub(rb'"(revision|mod_revision|version|create_revision)":"\d+"', b"", output)
        protocol.connectionLost(Failure(ConnectionDone()))
        heads = re.sub(rb"Content-Length: \d+\r\n", b"", output).split(b"HTTP/1.1 ")
        return b"|".join([b"\r\n".join(sorted(head.split(b"\r\n"))) for head in heads])

    @extended
    def test_cached_and_uncached_responses_match_however_requests_are_split(self) -> None:
        self.normalized_output([REQUESTS[0]])
        for seed in range(SEEDS):
            rng = Random(seed)
            requests = [rng.choice(REQUESTS) for _ in range(8)]
            pieces = []
            for raw_request in requests:
                at = rng.choice((0, 0, raw_request.find(b"\r\n\r\n") + 4, rng.randrange(len(raw_request))))
                pieces += [part for part in (raw_request[:at], raw_request[at:]) if part]
            if rng.random() < 0.3:
                pieces = [b"".join(pieces)]
            got = self.normalized_output(pieces)
            with mock.patch.object(HeaderCache, "find", return_value=None):
                self.assertEqual(self.normalized_output(pieces), got, f"seed {seed}: {pieces}")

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

    @extended
    def test_header_cache_agrees_with_the_full_parser_on_malformed_requests(self):
        """Unusual, truncated and pipelined requests are generated too."""
        self.post("/v3/kv/put", {"key": "YQ=="})
        hits = 0
        for seed in range(200):
            rng = Random(seed)
            requests = [generated_request(rng) for _ in range(2)]
            for raw_request in requests:
                self.exchange([raw_request])  # fills the cache
            sent = b"".join(rng.choices(requests, k=3))
            if rng.random() < 0.3:
                sent = sent[: rng.randrange(4, len(sent))]
            cuts = [0, *sorted(rng.sample(range(1, len(sent)), rng.randrange(3))), len(sent)]
            pieces = [sent[start:end] for start, end in pairwise(cuts)]
            with mock.patch(
                "twistedetcd.protocols.http1.channel.CachedHeadersRequest", wraps=CachedHeadersRequest
            ) as cached:
                got = self.exchange(pieces)
            hits += cached.call_count
            with mock.patch.object(HeaderCache, "find", return_value=None):
                self.assertEqual(self.exchange(pieces), got, f"seed {seed}")
        self.assertGreater(hits, 100)

    def test_repeated_headers_skip_parsing_even_on_a_new_connection(self) -> None:
        self.normalized_output([REQUESTS[3]])
        with mock.patch("twisted.web.http.HTTPChannel.lineReceived", side_effect=AssertionError):
            self.assertIn(b"200 OK", self.normalized_output([REQUESTS[3], REQUESTS[4], REQUESTS[3]]))

    def test_finished_request_frees_its_response_body_and_pipelined_input_buffers(self):
        repeated = CachedHeadersRequest(HeaderCacheEntry(0, b"", mock.Mock()), mock.Mock())
        repeated.data_received(b"next request")
        repeated.write(b"response")
        repeated.finish()
        self.assertEqual((b"", b""), (repeated._response_body, repeated.trailing_data))

    def test_disconnect_during_a_cached_request_does_not_affect_later_ones(self) -> None:
        self.normalized_output([REQUESTS[3]])
        protocol, transport = self.connect()
        protocol.dataReceived(REQUESTS[3])
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.end_turn()
        self.assertEqual(b"", transport.value())
        self.assertIn(b"200 OK", self.normalized_output([REQUESTS[3]]))

    def test_half_close_cancels_a_waiting_call_with_or_without_cached_headers(self) -> None:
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

    @extended
    def test_header_cache_size_is_bounded(self) -> None:
        protocol, _ = self.connect()
        for number in range(HEADER_CACHE_ENTRIES_MAX + 10):
            protocol.dataReceived(request("/v3/kv/range", {"key": "YQ=="}, f"X-Request-Id: {number}"))
            self.running.end_turn()
        site: Any = self.site
        self.assertLess(len(site.header_cache._entries_by_header_block), 20)
