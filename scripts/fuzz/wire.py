"""Fuzz targets for HPACK, HTTP/2 connections and gRPC messages."""

import random
import zlib
from typing import Any

import hpack

from scripts.fuzz.run import mutate_bytes, split_into_random_chunks
from twistedetcd.protocols.grpc import server as grpc
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.protocols.http2.framing import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    HEADERS,
    PADDED,
    PING,
    PREFACE,
    PRIORITY_FLAG,
    RST_STREAM,
    SETTINGS,
    SETTINGS_ENTRY_STRUCT,
    WINDOW_UPDATE,
    EventKind,
    ResponseTemplate,
    frame,
    unpack_frame_header,
)
from twistedetcd.protocols.http2.hpack import (
    Decoder,
    Header,
    HeaderBlockError,
    HeaderListTooLargeError,
    encode,
)
from twistedetcd.protocols.http2.server import ServerConnection

HEADER_LIST_BYTES_MAX = 1 << 20
MESSAGE_BYTES_MAX = 2000
OUTPUT_BYTES_MAX = 1 << 20  # more than any script below can ask for
OK_RESPONSE_TEMPLATE = ResponseTemplate(encode([(b":status", b"200")]), encode([(b"grpc-status", b"0")]))
REQUEST_HEADERS: list[Header] = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/fuzz/Unary"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
]
SAMPLE_HEADER_STRINGS = [
    b"",
    b"a",
    b"te",
    b"trailers",
    b":path",
    b"/",
    b"grpc-timeout",
    b"1S",
    b"content-length",
    b"3",
]
WEIGHTED_FRAME_TYPES = [
    HEADERS,
    HEADERS,
    HEADERS,
    DATA,
    DATA,
    DATA,
    RST_STREAM,
    SETTINGS,
    PING,
    WINDOW_UPDATE,
]


def _random_headers(rng: random.Random) -> list[Header]:
    fields = [
        (rng.choice(SAMPLE_HEADER_STRINGS), rng.choice(SAMPLE_HEADER_STRINGS) * rng.choice([1, 1, 50]))
        for _ in range(rng.randint(0, 4))
    ]
    return REQUEST_HEADERS + fields if rng.random() < 0.7 else fields


def fuzz_header_blocks(rng: random.Random) -> None:
    """
    Check that our HPACK decoder agrees with the ``hpack`` library.

    Both must return the same headers or both fail, except that only ours rejects integers over five bytes.
    """
    encoder, ours, theirs = hpack.Encoder(), Decoder(list_bytes_max=HEADER_LIST_BYTES_MAX), hpack.Decoder()
    theirs.max_header_list_size = HEADER_LIST_BYTES_MAX
    for _ in range(rng.randint(1, 6)):
        if rng.random() < 0.2:
            encoder.header_table_size = rng.choice([0, 40, 100, 4096])
        block = encoder.encode(_random_headers(rng), huffman=rng.random() < 0.5)
        if rng.random() < 0.6:
            block = mutate_bytes(rng, block)
        elif rng.random() < 0.2:
            block = rng.randbytes(rng.randint(0, 30))
        expected: Any
        try:
            expected = [(bytes(name), bytes(value)) for name, value in theirs.decode(block, raw=True)]
        except hpack.HPACKError as error:
            expected = error
        found: Any
        try:
            found = ours.decode(block)
        except (HeaderBlockError, HeaderListTooLargeError) as error:
            found = error
        if isinstance(found, Exception):
            known = str(found) == "HPACK integer too long"
            assert known or isinstance(expected, Exception), (block, found, expected)
            return  # decoder state is undefined after an error
        assert found == expected, (block, found, expected)


def _random_client_frames(rng: random.Random) -> bytes:
    """Generate mostly valid HTTP/2 client frames on a few streams."""
    parts = []
    encoder = hpack.Encoder()
    next_stream = 1
    for _ in range(rng.randint(1, 25)):
        stream = rng.choice([0, 1, 3, 5, 7, next_stream, next_stream, rng.getrandbits(32)])
        ended = rng.random() < 0.5
        kind = rng.choice([*WEIGHTED_FRAME_TYPES, rng.randrange(12)])
        if kind == HEADERS:
            fields = _random_headers(rng)
            block = encode(fields) if rng.random() < 0.5 else encoder.encode(fields)
            next_stream += 2
            cut = rng.randint(0, len(block))
            if rng.random() < 0.2:
                parts.append(frame(HEADERS, END_STREAM * ended, stream, block[:cut]))
                parts.append(frame(CONTINUATION, END_HEADERS, stream, block[cut:]))
            elif rng.random() < 0.2:
                padding = rng.randrange(9)
                payload = bytes([padding]) + rng.randbytes(5) + block + bytes(padding)
                flags = END_HEADERS | END_STREAM * ended | PADDED | PRIORITY_FLAG
                parts.append(frame(HEADERS, flags, stream, payload))
            else:
                parts.append(frame(HEADERS, END_HEADERS | END_STREAM * ended, stream, block))
        elif kind == DATA:
            body = random_grpc_message(rng)
            parts.append(frame(DATA, END_STREAM * ended, stream, body))
        elif kind == RST_STREAM:
            parts.append(frame(RST_STREAM, 0, stream, rng.randbytes(4)))
        elif kind == SETTINGS:
            value = rng.choice([0, 1, 100, 16384, 65535, rng.getrandbits(32)])
            pair = SETTINGS_ENTRY_STRUCT.pack(rng.randrange(8), value)
            parts.append(frame(SETTINGS, 0, 0, pair * rng.randint(0, 2)))
        elif kind == PING:
            parts.append(frame(PING, ACK * ended, 0, rng.randbytes(8)))
        elif kind == WINDOW_UPDATE:
            increment = rng.choice([0, 1, 1000, 65535, rng.getrandbits(32)])
            parts.append(frame(WINDOW_UPDATE, 0, stream, increment.to_bytes(4, "big")))
        else:
            parts.append(frame(kind, rng.randrange(256), stream, rng.randbytes(rng.randint(0, 20))))
    script = PREFACE + frame(SETTINGS, 0, 0) + b"".join(parts)
    return mutate_bytes(rng, script) if rng.random() < 0.5 else script


def _parse_server_frames(out: bytes) -> list[tuple[int, int, int, bytes]]:
    """Parse server output into frames, asserting that none is oversized or truncated."""
    found, at = [], 0
    while at < len(out):
        high, low, kind, flags, stream = unpack_frame_header(out, at)
        end = at + 9 + (high << 8 | low)
        assert end - at - 9 <= FRAME_BYTES_MAX, "the server sent an oversized frame"
        assert end <= len(out), "the server sent a truncated frame"
        found.append((kind, flags, stream, out[at + 9 : end]))
        at = end
    return found


def _feed_server_connection(pieces: list[bytes]) -> tuple[list[Any], bytes]:
    """Feed chunks to a server connection without responding; return its events and output."""
    server = ServerConnection(tuple)
    events: list[Any] = []
    for piece in pieces:
        for kind, stream, argument in server.receive(piece):
            events.append((kind, stream and stream.id, getattr(argument, "code", argument)))
            assert len(server._input_buffer) <= FRAME_BYTES_MAX + 9, "the receive buffer exceeds one frame"
    out = b"".join(server.out)
    assert len(out) <= OUTPUT_BYTES_MAX, "the server's output exceeds OUTPUT_BYTES_MAX"
    _parse_server_frames(out)
    return _normalize_http2_events(events), out


def _normalize_http2_events(events: list[Any]) -> list[Any]:
    """Normalize HTTP/2 events so that they do not depend on how the input was split into chunks."""
    found: list[Any] = []
    for kind, stream, argument in events:
        if kind == EventKind.WHOLE:
            found += [(EventKind.DATA, stream, argument)] if argument else []
            found.append((EventKind.ENDED, stream, None))
        elif kind != EventKind.WRITABLE:
            found.append((kind, stream, argument))
    return found


def fuzz_http2_connections(rng: random.Random) -> None:
    """
    Check that an HTTP/2 connection handles any input without raising, regardless of chunking.

    Its output must consist of complete frames, and its buffer and output must stay bounded.
    """
    script = _random_client_frames(rng)
    whole = _feed_server_connection([script])
    assert whole == _feed_server_connection(split_into_random_chunks(rng, script)), (
        "the result depends on input chunking"
    )
    responding = ServerConnection(tuple)
    for piece in split_into_random_chunks(rng, script):
        for kind, stream, argument in responding.receive(piece):
            if kind == EventKind.DATA:
                responding.acknowledge_data(stream, len(argument))
            elif kind in (EventKind.WHOLE, EventKind.ENDED):
                responding.respond(stream, OK_RESPONSE_TEMPLATE, b"", bytes(rng.choice([0, 10, 70_000])))
    _parse_server_frames(b"".join(responding.out))
    assert responding.queued_response_bytes >= 0, "queued_response_bytes is negative"


def random_grpc_message(rng: random.Random) -> bytes:
    """Generate a gRPC message that may be valid, compressed, truncated, oversized or corrupt."""
    body = rng.randbytes(rng.choice([0, 1, 10, 300, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX + 1]))
    if rng.random() < 0.3:
        body = bytes(rng.choice([10, MESSAGE_BYTES_MAX, 100 * MESSAGE_BYTES_MAX]))
    flag = rng.choice([0, 0, 0, 1, 1, 2])
    if flag == 1 and rng.random() < 0.8:
        body = zlib.compress(body, wbits=31)
    if len(body) > FRAME_BYTES_MAX - 5:
        body = body[: FRAME_BYTES_MAX - 5]
    message = bytes([flag]) + len(body).to_bytes(4, "big") + body
    return mutate_bytes(rng, message) if rng.random() < 0.3 else message


class _EchoStreamHandler:
    """A `Receiver` that echoes every message."""

    def __init__(self, call: ServerCall) -> None:
        self._grpc_call = call

    def message_received(self, message: bytes) -> None:
        assert len(message) <= MESSAGE_BYTES_MAX, "an oversized message reached the handler"
        self._grpc_call.send(message)

    def half_closed(self) -> None:
        self._grpc_call.finish()

    def cancelled(self) -> None:
        pass

    def writable(self) -> None:
        pass


def _echo_unary_request(call: ServerCall, message: bytes) -> None:
    assert len(message) <= MESSAGE_BYTES_MAX, "an oversized message reached the handler"
    call.reply(message)


def fuzz_grpc_messages(rng: random.Random) -> None:
    """
    Check that the gRPC server never raises and that its responses do not depend on chunking.

    No oversized message may reach a handler, and no call state may remain after the connection closes.
    """
    methods = {
        b"/fuzz/Unary": grpc.Method(unary=_echo_unary_request),
        b"/fuzz/Stream": grpc.Method(stream=_EchoStreamHandler),
    }
    script = PREFACE + frame(SETTINGS, 0, 0)
    for number in range(rng.randint(1, 6)):
        stream = 2 * number + 1
        coding = [(b"grpc-encoding", rng.choice([b"gzip", b"gzip", b"identity", b"br"]))]
        coding *= rng.randrange(2)
        path = rng.choice([b"/fuzz/Unary", b"/fuzz/Stream", b"/fuzz/Nothing"])
        fields = [*REQUEST_HEADERS[:2], (b":path", path), *REQUEST_HEADERS[3:], *coding]
        if rng.random() < 0.2:
            fields.append((b"grpc-timeout", rng.choice([b"1S", b"", b"99999999H", b"1x", b"123456789S"])))
        script += frame(HEADERS, END_HEADERS, stream, encode(fields))
        body = b"".join(random_grpc_message(rng) for _ in range(rng.choice([0, 1, 1, 1, 2, 3])))
        pieces = [piece for piece in split_into_random_chunks(rng, body) if piece] or [b""]
        for piece in pieces[:-1]:
            for at in range(0, len(piece), FRAME_BYTES_MAX):
                script += frame(DATA, 0, stream, piece[at : at + FRAME_BYTES_MAX])
        last = pieces[-1]
        if len(last) <= FRAME_BYTES_MAX:
            script += frame(DATA, END_STREAM, stream, last)
    outs = []
    for pieces in ([script], split_into_random_chunks(rng, script)):
        server = grpc.Connection(methods, lambda: None, message_bytes_max=MESSAGE_BYTES_MAX)
        for piece in pieces:
            server.receive(piece, 0.0)
        assert server.pending_unary_call_count == 0, "a call received no response"
        outs.append(_server_output_by_stream(b"".join(server.take_output())))
        server.connection_lost()
        assert (server.streaming_call_count, server.request_buffers.buffered_bytes) == (0, 0), (
            "call state leaked after close"
        )
    assert outs[0] == outs[1], "the result depends on input chunking"


def _server_output_by_stream(out: bytes) -> dict[int, list[Any]]:
    """
    Return what was sent on each stream.

    Stream interleaving and DATA frame boundaries are ignored. So is RST_STREAM, which follows an early
    response only if the request was still incomplete.
    """
    frames_by_stream: dict[int, list[Any]] = {}
    for kind, flags, stream, payload in _parse_server_frames(out):
        if kind not in (HEADERS, DATA):
            continue
        frames = frames_by_stream.setdefault(stream, [])
        if kind == DATA and frames and frames[-1][0] == DATA:
            frames[-1] = (DATA, flags, frames[-1][2] + payload)
        else:
            frames.append((kind, flags, payload))
    return frames_by_stream
