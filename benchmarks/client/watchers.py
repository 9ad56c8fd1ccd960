"""
A client that holds many watches and counts events without decoding them.

Every event's value contains the same marker, so counting markers counts events, however the server splits
them into messages and frames.
"""

import selectors
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence

from benchmarks.client.blocking import Client
from benchmarks.client.codec import ServerFaultError
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse

WATCH = b"/etcdserverpb.Watch/Watch"
MARKER = b"<one event>"
SECONDS_MAX = 60.0


class EventCounter:
    """A counter of event markers in stream data, including markers split across chunks."""

    def __init__(self) -> None:
        self._tails: dict[int, bytes] = {}

    def count(self, bodies: Mapping[int, bytes]) -> int:
        """Return the number of markers completed by these chunks, which are keyed by stream ID."""
        count = 0
        for stream_id, body in bodies.items():
            body = self._tails.get(stream_id, b"") + body
            count += body.count(MARKER)
            # Keep enough bytes to complete a split marker, but too few to count one twice.
            self._tails[stream_id] = body[1 - len(MARKER) :]
        return count


def _create_watches(client: Client, keys: Sequence[bytes], range_end: bytes) -> None:
    """Open a stream with a watch on each key, and wait until the server has created them."""
    watches = [WatchCreateRequest(key=key, range_end=range_end) for key in keys]
    requests = [WatchRequest(create_request=watch).SerializeToString() for watch in watches]
    stream = client.stream(WATCH, requests[0], lasts=True)
    for request in requests[1:]:
        client.send(stream, request)
    responses = stream.split(client.parser.take_bodies().get(stream.id, b""))
    while len(responses) < len(keys):
        responses += stream.receive()
    if any(not one.created or one.canceled for one in map(WatchResponse.FromString, responses)):
        raise ServerFaultError("the server refused a watch")


class Watchers:
    """Open watches on ``keys``, which are indexed by connection and then by stream."""

    def __init__(
        self,
        port: int,
        keys: Sequence[Sequence[Sequence[bytes]]],
        tls: ssl.SSLContext | None = None,
        range_end: bytes = b"",
    ) -> None:
        self._selector = selectors.DefaultSelector()
        self._clients = [Client(port, tls=tls) for _ in keys]
        for client, streams in zip(self._clients, keys, strict=True):
            self._selector.register(client.socket, selectors.EVENT_READ, (client, EventCounter()))
            for stream_keys in streams:
                _create_watches(client, stream_keys, range_end)

    def close(self) -> None:
        for client in self._clients:
            client.close()
        self._selector.close()

    def events(self) -> Iterator[tuple[int, float]]:
        """Yield the number of new events and their arrival time after each socket read."""
        while ready := self._selector.select(SECONDS_MAX):
            for key, _ in ready:
                client, counter = key.data
                if client.receive():
                    raise ServerFaultError("the server ended a watch stream")
                yield counter.count(client.parser.take_bodies()), time.perf_counter()
        raise ServerFaultError(f"no watch event arrived for {SECONDS_MAX:.0f} s")


def idle_watches(port: int, count: int) -> Watchers:
    """Open ``count`` watches on distinct keys that are never written, 100 per stream on ten connections."""
    keys = [b"idle/%08d" % number for number in range(count)]
    streams = [keys[first : first + 100] for first in range(0, count, 100)]
    return Watchers(port, [streams[number::10] for number in range(min(10, len(streams)))])
