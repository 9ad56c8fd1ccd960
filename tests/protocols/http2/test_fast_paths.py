"""The HTTP/2 parser under arbitrary input and chunking, on its fast and general paths."""

from typing import Any

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.protocols.client import (
    START,
    Responses,
    data,
    event_tuples,
    frames,
    headers,
    request,
    reset,
    split_headers,
    window,
)
from tests.protocols.http2.http2case import ENDED, OK, Events
from tests.tiers import extended
from twistedetcd.protocols.http2.framing import (
    CACHED_HEADER_BYTES_MAX,
    CONTINUATION,
    DATA,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    FRAME_BYTES_MAX,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS,
    PADDED,
    PING,
    PRIORITY,
    WINDOW_MAX,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection

property_settings = settings(max_examples=100)


class ChunkingTests(SynchronousTestCase):
    """TCP may split the input anywhere."""

    def test_events_and_output_do_not_depend_on_chunk_boundaries(self) -> None:
        script = b"".join(
            (
                START,
                headers(1, request()),
                data(1, b"whole"),
                headers(3, request()),
                data(3, b"part", end=False),
                data(3, b"rest"),
                split_headers(5, request(b"/other"), 3),
                frame(PING, 0, 0, b"01234567"),
                frame(DATA, PADDED | END_STREAM, 5, b"\x03padded\0\0\0"),
                window(0, 5),
                headers(7, request()),
                reset(7),
                frame(0x77, 0, 9, b"unknown"),
                frame(PRIORITY, 0, 11, bytes(5)),
                headers(9, request()),
                data(1, b"again"),
            )
        )
        whole = ServerConnection(tuple)
        expected, sent = event_tuples(whole.receive(script)), whole.out
        self.assertEqual(13, len(expected))
        for size in (1, 2, 3, 7, 8, 9, 10, 31):
            server = ServerConnection(tuple)
            events = [
                event
                for at in range(0, len(script), size)
                for event in event_tuples(server.receive(script[at : at + size]))
            ]
            self.assertEqual(expected, events)
            self.assertEqual(sent, server.out)
        for cut in range(len(script)):
            server = ServerConnection(tuple)
            self.assertEqual(
                expected,
                event_tuples(server.receive(script[:cut])) + event_tuples(server.receive(script[cut:])),
            )


def connection_state(server: Any) -> tuple[Any, ...]:
    """Return a connection's state in comparable form."""
    streams = [
        (stream.id, stream.request, stream.is_remote_closed, stream.receive_window, stream.send_window)
        for stream in server.streams.values()
    ]
    return (
        streams,
        server._highest_stream_id,
        server._bytes_since_window_update,
        server.closed,
        server._partial_header_block and server._partial_header_block[::2],
        b"".join(server.out),
    )


@extended
class FastPathTests(SynchronousTestCase):
    """The fast paths for common frames are equivalent to the general path."""

    frame_choices = st.one_of(
        st.builds(
            lambda stream, path, end: headers(stream, request(path), end),
            st.integers(0, 15),
            st.sampled_from([b"/a", b"/b"]),
            st.booleans(),
        ),
        st.builds(
            lambda stream, path: headers(1 << 31 | stream, request(path)),
            st.sampled_from([1, 3, 5, 7, 9, 11]),
            st.sampled_from([b"/a", b"/b"]),
        ),
        st.builds(data, st.integers(0, 15), st.sampled_from([b"", b"x", bytes(500)]), st.booleans()),
        st.builds(reset, st.sampled_from([1, 3, 5, 7])),
        st.just(frame(HEADERS, 0, 13, b"")),
        st.just(frame(CONTINUATION, END_HEADERS, 13, encode(request()))),
        st.just(frame(HEADERS, END_HEADERS, 9, b"\x40\x01a\x01b" + encode(request())[::-1])),
    )

    @given(st.lists(frame_choices, max_size=12), st.sampled_from([None, 3]))
    @settings(max_examples=300)
    def test_fast_path_reaches_the_same_state_as_the_general_path(
        self, script: list[bytes], streams_max: int | None
    ) -> None:
        """
        An unknown flag on every frame disables the fast path.  The only difference allowed is that WHOLE
        replaces DATA and ENDED.
        """
        warm = headers(1, request(b"/a")) + data(1, b"w") + headers(3, request(b"/b")) + reset(3)
        fast: Any = ServerConnection(tuple, max_concurrent_streams=streams_max)
        general = ServerConnection(tuple, max_concurrent_streams=streams_max)
        for server in (fast, general):
            server.receive(START + warm)
        found: Events = []
        expected: Events = []
        for item in script:
            flagged = item[:4] + bytes([item[4] | 0x40]) + item[5:]
            for kind, stream, argument in event_tuples(fast.receive(item)):
                if kind == "WHOLE" and stream:
                    found += [("DATA", stream, argument)] if argument else []
                    found.append((ENDED, stream, None))
                    fast.streams[stream].receive_window -= len(argument)
                else:
                    found.append((kind, stream, argument))
            expected += event_tuples(general.receive(flagged))
        self.assertEqual(expected, found)
        self.assertEqual(connection_state(general), connection_state(fast))


@extended
class RandomInputTests(SynchronousTestCase):
    """No input makes the connection raise or exceed its memory limits."""

    kinds = st.sampled_from(list(range(11)))
    near_frames = st.builds(
        lambda kind, flags, stream, payload: frame(kind, flags, stream, payload),
        kinds,
        st.integers(0, 255),
        st.sampled_from([0, 1, 1, 2, 3, 5, 7, 1 << 31 | 9, WINDOW_MAX]),
        st.one_of(
            st.binary(max_size=40),
            st.just(encode(request())),
            st.integers(0, WINDOW_MAX).map(lambda n: n.to_bytes(4, "big")),
            st.just(bytes(8)),
        ),
    )

    @given(st.lists(st.one_of(st.binary(max_size=60), near_frames, near_frames), max_size=20))
    @settings(max_examples=300)
    def test_random_input_never_raises_or_exceeds_memory_limits(self, pieces: list[bytes]) -> None:
        server: Any = ServerConnection(tuple)
        server.receive(START)
        for piece in pieces:
            for kind, stream, _ in server.receive(piece):
                if kind.name in ("WHOLE", "ENDED") and stream.id in server.streams:
                    server.respond(stream, OK, b"", bytes(5000))
                elif kind.name == "DATA":
                    server.acknowledge_data(stream, 1)
            self.assertLessEqual(len(server._input_buffer), FRAME_BYTES_MAX + 9)
            self.assertLessEqual(
                sum(map(len, server._partial_header_block[2])) if server._partial_header_block else 0,
                HEADER_BLOCK_BYTES_MAX,
            )
            self.assertLessEqual(
                server._request_header_reader._header_block_cache_bytes, CACHED_HEADER_BYTES_MAX
            )
            self.assertGreaterEqual(server.send_window, 0)
            waiting = sum(
                stream.queue.bytes + 1024 for stream in server.streams.values() if stream.queue is not None
            )
            self.assertEqual(
                waiting if not server.closed else server.queued_response_bytes, server.queued_response_bytes
            )
            frames(b"".join(server.out))

    @given(st.lists(st.tuples(st.integers(1, 60_000), st.integers(1, 60_000)), min_size=1, max_size=6))
    @property_settings
    def test_data_arrives_in_order_and_never_overruns_the_windows(self, steps: list[tuple[int, int]]) -> None:
        server = ServerConnection(tuple)
        server.receive(START + headers(1, request(), end=True))
        server.out.clear()
        stream = server.streams[1]
        server.send_headers(stream, OK.head)
        expected, allowed, responses = b"", DEFAULT_WINDOW_BYTES, Responses()
        for number, (size, opened) in enumerate(steps):
            part = bytes([number]) * size
            expected += part
            server.send_data(stream, part)
            responses.take(b"".join(server.out))
            server.out.clear()
            self.assertLessEqual(len(responses[1].body), allowed)
            allowed += opened
            server.receive(window(0, opened) + window(1, opened))
        server.send_trailers(stream, OK.trailers)
        server.receive(window(0, 400_000) + window(1, 400_000))
        responses.take(b"".join(server.out))
        self.assertEqual(expected, responses[1].body)
        self.assertTrue(responses[1].ended)
