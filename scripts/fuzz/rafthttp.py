"""Fuzz targets for etcd's peer protocol: its streams, its requests, and its responses to peer RPCs."""

import random
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from twisted.internet.protocol import Factory, Protocol

from scripts.fuzz.run import mutate_bytes, split_into_random_chunks
from twistedetcd.errors import EtcdError
from twistedetcd.peers.limits import PeerConnectionLimits
from twistedetcd.peers.rafthttp import rpc
from twistedetcd.peers.rafthttp.client import Request, Response
from twistedetcd.peers.rafthttp.codec import RaftStreamDecoder, StreamType, encode, encode_keepalive
from twistedetcd.peers.rafthttp.headers import RECIPIENT_HEADER, AdvertisedMemberInfo
from twistedetcd.peers.rafthttp.transport import RaftHTTPTransport
from twistedetcd.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver
from twistedetcd.wire import encode_entry, encode_message

MESSAGE_BYTES_MAX = 2000
CLUSTER_ID, LOCAL_MEMBER_ID, REMOTE_MEMBER_ID = 7, 1, 2
_ADVERTISED_MEMBER_INFO = AdvertisedMemberInfo("3.6.0", ["http://member/2"])
_SNAPSHOT_MESSAGE = Message(
    MessageType.SNAP, LOCAL_MEMBER_ID, REMOTE_MEMBER_ID, 3, snapshot=Snapshot(7, 3, ConfState(voters=(1, 2)))
)
_SAMPLE_PEER_RESPONSES = [
    b'{"etcdserver":"3.6.0","Now":"2024-01-02T03:04:05.123456789Z","hash":1,"compact_revision":-1}',
    b'{"etcdserver":1,"Now":"0001-01-01T00:00:00Z","hash":99999999999}',
    b"[null]",
    b"\x10\x01\x18\x05",
    b"\x0a\x08\x0a\x00\x10\x01\x18\x05\x20\x05",
]


def _random_append_message(rng: random.Random) -> Message:
    entries = [Entry(3, index, rng.randbytes(rng.randrange(200))) for index in range(rng.randrange(4))]
    return Message(MessageType.APP, LOCAL_MEMBER_ID, REMOTE_MEMBER_ID, 3, 3, rng.getrandbits(64), entries)


def _random_stream_record(rng: random.Random, stream: StreamType) -> bytes:
    message = _random_append_message(rng)
    records = [encode_keepalive(stream), encode(stream, message)]
    if stream is StreamType.APPEND:
        entries = [len(data).to_bytes(8) + data for data in map(encode_entry, message.entries)]
        records.append(b"".join([b"\1", len(entries).to_bytes(8), *entries, rng.randbytes(8)]))
    return rng.choice(records)


def _decode_raft_stream(stream: StreamType, pieces: Iterable[bytes]) -> list[Message | str]:
    decoder, found = (
        RaftStreamDecoder(stream, MESSAGE_BYTES_MAX, REMOTE_MEMBER_ID, LOCAL_MEMBER_ID),
        list[Message | str](),
    )
    try:
        for piece in pieces:
            found.extend(decoder.receive(piece))
            assert len(decoder.unparsed_data) <= MESSAGE_BYTES_MAX, "the buffer exceeds its limit"
    except ValueError as error:
        found.append(str(error))
    return found


def fuzz_raft_streams(rng: random.Random) -> None:
    """Check that a damaged stream yields the same messages and `ValueError` however it is split."""
    stream = rng.choice(list(StreamType))
    data = mutate_bytes(rng, b"".join(_random_stream_record(rng, stream) for _ in range(rng.randint(1, 12))))
    assert _decode_raft_stream(stream, [data]) == _decode_raft_stream(
        stream, split_into_random_chunks(rng, data)
    ), "splitting changes the result"


def _random_peer_request(rng: random.Random) -> bytes:
    start, body = rng.choice(
        [
            ("POST /raft", encode_message(_random_append_message(rng))),
            ("POST /raft/snapshot", encode(StreamType.MESSAGE, _SNAPSHOT_MESSAGE) + rng.randbytes(50)),
            ("POST /raft/rpc/time", b""),
            ("GET /raft/stream/msgapp/2", b""),
            (f"{rng.choice(['GET', 'HEAD', 'CONNECT'])} /raft/probing", b""),
        ]
    )
    body = mutate_bytes(rng, body, 1)
    headers = {
        "host": "member",
        RECIPIENT_HEADER: "1",
        **_ADVERTISED_MEMBER_INFO.headers(CLUSTER_ID, REMOTE_MEMBER_ID),
    }
    extras = [("connection", "close"), ("upgrade", "h2c"), ("expect", "100-continue")]
    headers.update(rng.sample(extras, rng.randrange(2)))
    if body and rng.randrange(2):
        headers["transfer-encoding"], body = "chunked", b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    else:
        headers["content-length"] = str(len(body))
    lines = [f"{start} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    return "\r\n".join([*lines, "", ""]).encode() + body


def fuzz_peer_requests(rng: random.Random) -> None:
    """Check that damaged requests raise nothing, and leave no snapshot or connection open."""
    clock, receiver = SimulatedClock(), RecordingReceiver(LOCAL_MEMBER_ID, CLUSTER_ID)
    network = MemoryNetwork(clock)
    transport = RaftHTTPTransport(
        clock, network.at(LOCAL_MEMBER_ID), _ADVERTISED_MEMBER_INFO, PeerConnectionLimits(MESSAGE_BYTES_MAX)
    )
    if rng.randrange(2):
        transport.add_peer(REMOTE_MEMBER_ID, _ADVERTISED_MEMBER_INFO.urls)
    transport.start(receiver)
    client: Any = Protocol()
    network.connect(REMOTE_MEMBER_ID, LOCAL_MEMBER_ID, Factory.forProtocol(lambda: client))
    for piece in split_into_random_chunks(
        rng, mutate_bytes(rng, b"".join(_random_peer_request(rng) for _ in range(rng.randint(1, 3))), 2)
    ):
        client.transport.write(piece)
        transport.send([Message(MessageType.APP, REMOTE_MEMBER_ID, LOCAL_MEMBER_ID)])
        clock.advance(0.01)
    transport.stop()
    clock.advance(5.0)
    assert all(len(sink.ends) == 1 for sink in receiver.sinks), "a snapshot did not end exactly once"
    assert not network.ends and not clock.getDelayedCalls(), "a connection or timer is left"


def fuzz_peer_responses(rng: random.Random) -> None:
    """Check that a damaged response to a peer RPC raises nothing but `EtcdError`."""

    async def send(request: Request) -> Response:
        headers = rng.choice([{}, {rpc.ERROR_CODE_HEADER: mutate_bytes(rng, b"5").decode("latin-1")}])
        return Response(
            rng.choice([200, 200, 404, 412, 500]),
            headers,
            mutate_bytes(rng, rng.choice(_SAMPLE_PEER_RESPONSES)),
        )

    rpc_coroutine = rpc.ask(
        send, rng.random() < 0.9, rng.choice(list(rpc.ETCD_RPC_FUNCTIONS_BY_KIND)), b"\x08\x01" * 4
    )
    with suppress(StopIteration, EtcdError):
        rpc_coroutine.send(None)
