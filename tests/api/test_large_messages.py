"""
No request message keeps the reactor from its other work, whatever its RPC, protocol and shape.

The cases come from the table of RPCs and from the descriptors of their requests, so a new RPC or field is
covered.  Work is counted in lines of Python, which leaves out what a C extension does within one call.
"""

import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from twisted.internet.defer import execute
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols import client as http2
from tests.server.harness import MemberHarness
from tests.tiers import extended, if_long
from twistedetcd.api.calls import parse_call_metadata
from twistedetcd.api.http.gateway.resource import Gateway
from twistedetcd.api.http.routes import site
from twistedetcd.api.methods import methods
from twistedetcd.api.security.passwords import Passwords
from twistedetcd.pb.rpcs import PATH_BY_NAME, RPCS
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.http2.framing import FRAME_BYTES_MAX
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.util.descriptors import is_repeated
from twistedetcd.util.varint import varint

LINES_PER_TURN_MAX = 400_000
"""Some 40 to 90 ms.  A slice of a JSON response of tiny elements comes closest."""
READ_BYTES = 64 * 1024  # what the reactor reads from a socket in one turn
WRITE_BYTES_MAX = 3 * 512 * 1024  # the default of --max-request-bytes
MESSAGE_BYTES_MAX = 2 * 1024 * 1024  # what follows from it
TXN_OPERATIONS_MAX = 128
SAMPLE_BYTES = 60_000
"""Enough to show work of seven lines per byte."""
ENVELOPE_BYTES = 200  # left for the fields around the large one
TOKEN = b"token.1"


class Shape(NamedTuple):
    """A request that is large in one way.  Each function takes the size in bytes that it should have."""

    name: str
    protobuf: Callable[[int], bytes] | None
    json: Callable[[int], bytes]


def repeat(head: bytes, element: bytes, tail: bytes, size_bytes: int) -> bytes:
    return head + element * (size_bytes // len(element)) + tail


def delimited(number: int, content: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(content)) + content


def in_field(field: FieldDescriptor, content: Shape) -> Shape:
    """Return the shape of a message with one value in ``field``, and a key or name so that it is valid."""
    others = [
        other for other in field.containing_type.fields if other.name in ("key", "name") and other != field
    ]
    binary = b"".join(delimited(other.number, b"root") for other in others)
    text = b"".join(b'"%b":"root",' % other.name.encode() for other in others)
    template = b'{%b"%b":[%b]}' if is_repeated(field) else b'{%b"%b":%b}'
    return Shape(
        f"{field.name}: {content.name}",
        lambda size: binary + delimited(field.number, content.protobuf(size)),
        lambda size: template % (text, field.name.encode(), content.json(size)),
    )


URL = b"http://a:1"  # the only strings that are repeated are peer URLs
LONG_VALUES = {
    # The end of a prefix is found by skipping these bytes.
    FieldDescriptor.TYPE_BYTES: Shape(
        "long", partial(repeat, b"", b"\xff", b""), partial(repeat, b'"', b64encode(b"\xff" * 3), b'"')
    ),
    FieldDescriptor.TYPE_STRING: Shape(
        "long", partial(repeat, b"http://", b"a", b":1"), partial(repeat, b'"http://', b"a", b':1"')
    ),
}


def many_elements(field: FieldDescriptor) -> Shape:
    """Return the shape of a message whose repeated ``field`` is full of the smallest elements."""
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        binary, text = delimited(field.number, b""), b"{}"
    elif field.type in LONG_VALUES:
        binary, text = delimited(field.number, URL), b'"%b"' % URL
    else:
        binary, text = None, b"7"
    json = partial(repeat, b'{"%b":[' % field.name.encode(), text + b",", text + b"]}")
    if binary is None:  # numbers are packed
        return Shape(f"many {field.name}", lambda size: delimited(field.number, b"\7" * size), json)
    return Shape(f"many {field.name}", partial(repeat, b"", binary, b""), json)


def shapes_of(message: Descriptor, enclosing: tuple[Descriptor, ...] = ()) -> Iterator[Shape]:
    """Yield a shape for each field that can be large, also in nested messages."""
    for field in message.fields:
        if is_repeated(field):
            yield many_elements(field)
        if field.type in LONG_VALUES:
            yield in_field(field, LONG_VALUES[field.type])
        elif field.message_type is not None and field.message_type not in enclosing:
            for inner in shapes_of(field.message_type, (*enclosing, message)):
                yield in_field(field, inner)


def nested_gets(get: bytes, join: Callable[[list[bytes]], bytes], nest: Callable[[bytes], bytes], size: int):
    """Return a transaction that is valid at any size, because each of three levels has few operations."""
    width = TXN_OPERATIONS_MAX // 3
    middle = nest(join([nest(join([get] * width))] * width))
    return join([middle] * min(width, size // len(middle)))


NESTED_GETS = Shape(
    "nested gets",
    partial(
        nested_gets,
        delimited(1, delimited(1, b"k")),
        lambda operations: b"".join(delimited(2, operation) for operation in operations),
        partial(delimited, 4),
    ),
    partial(
        nested_gets,
        b'{"request_range":{"key":"aw=="}}',
        lambda operations: b'{"success":[%b]}' % b",".join(operations),
        b'{"request_txn":%b}'.__mod__,
    ),
)
SHAPES_OF_ANY_RPC = [
    Shape(
        "unknown fields", partial(repeat, b"", b"\xf8\x07\0", b""), partial(repeat, b"{", b'"":0,', b'"":0}')
    ),
    Shape("unknown list", None, partial(repeat, b'{"":[', b"[],", b"0]}")),
    Shape("wrong type", None, partial(repeat, b'{"key":[', b"1.0,", b"0]}")),
    Shape("no object", None, partial(repeat, b"[", b"1.0,", b"0]")),
    Shape("cut off", None, partial(repeat, b'{"":[', b"0,", b"")),
]


def grpc_input(path: str, message: bytes) -> bytes:
    body = http2.message(message)
    parts = [body[at : at + FRAME_BYTES_MAX] for at in range(0, len(body), FRAME_BYTES_MAX)]
    frames = [http2.data(1, part, end=False) for part in parts]
    headers = http2.headers(1, http2.request(path.encode(), (b"token", TOKEN)))
    return b"".join([http2.START, headers, *frames, http2.data(1, b"")])


def json_input(path: str, message: bytes) -> bytes:
    head = b"POST /v3/%b HTTP/1.1\r\nHost: x\r\nAuthorization: %b\r\nContent-Length: %d\r\n\r\n"
    return head % (RPCS[path].routes[0].encode(), TOKEN, len(message)) + message


def websocket_input(path: str, message: bytes) -> bytes:
    head = (
        b"GET /v3/%b HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nCookie: token=%b\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    length = (
        b"\xff" + len(message).to_bytes(8) if len(message) > 0xFFFF else b"\xfe" + len(message).to_bytes(2)
    )
    text_frame = b"\x81" + length + bytes(4)  # a mask of zeros changes nothing
    return head % (RPCS[path].routes[0].encode(), TOKEN) + text_frame + message


def inputs(path: str, shape: Shape, protobuf_bytes: int, json_bytes: int) -> Iterator[tuple[str, bytes]]:
    """Yield each protocol that can carry a request, and all that its client sends."""
    if shape.protobuf is not None:
        yield "gRPC", grpc_input(path, shape.protobuf(protobuf_bytes - ENVELOPE_BYTES))
    if RPCS[path].routes:
        message = shape.json(json_bytes - ENVELOPE_BYTES)
        yield "JSON", json_input(path, message)
        yield "WebSocket", websocket_input(path, message)


@contextmanager
def count_lines(counts: list[int]) -> Iterator[None]:
    lines = 0

    def count(frame: object, event: str, argument: object) -> Any:
        nonlocal lines
        lines += 1
        return count

    previous = sys.gettrace()
    sys.settrace(count)
    try:
        yield
    finally:
        sys.settrace(previous)
    counts.append(lines)


class Server:
    """A member with a client port, on which the caller is root."""

    def __init__(self) -> None:
        self.running = MemberHarness(request_bytes_max=WRITE_BYTES_MAX).start()
        member, clock = self.running.member, self.running.clock
        member.auth.add_user("root", b"", True)
        member.auth.grant_role("root", "root")
        member.auth.enable()
        member.auth.sessions.begin(TOKEN.decode(), "root")
        self.methods = methods(
            member, TXN_OPERATIONS_MAX, allow_membership_changes=True, passwords=Passwords(execute, cost=4)
        )
        http = site(member, clock, gateway=Gateway(member, self.methods, MESSAGE_BYTES_MAX))
        self._port = ClientPortFactory(
            clock, self.running.turn, self.methods, http, MESSAGE_BYTES_MAX, terms=parse_call_metadata
        )
        self.transport = StringTransport()

    def longest_turn(self, data: bytes) -> int:
        """Serve one connection until the member is idle, and return the most work that a turn did."""
        protocol: Any = self._port.buildProtocol(None)
        protocol.makeConnection(self.transport)
        clock = self.running.clock
        counts: list[int] = []
        offset = 0
        while True:
            can_read = offset < len(data) and self.transport.producerState == "producing"
            if not (can_read or any(call.getTime() <= clock.seconds() for call in clock.calls)):
                return max(counts)
            with count_lines(counts):
                if can_read:
                    protocol.dataReceived(data[offset : offset + READ_BYTES])
                    offset += READ_BYTES
                self.running.one_turn()


def all_cases() -> Iterator[tuple[str, Shape]]:
    """Yield each gRPC path with each of its shapes."""
    yield PATH_BY_NAME["KV/Txn"], NESTED_GETS
    for path in RPCS:
        for shape in shapes_of(METHODS[path].request.DESCRIPTOR):
            yield path, shape
    for name in ("KV/Put", "Watch/Watch"):  # The decoders differ only between unary calls and streams.
        for shape in SHAPES_OF_ANY_RPC:
            yield PATH_BY_NAME[name], shape


@extended
class LongestTurnTests(SynchronousTestCase):
    def assert_turns_are_short(self, protobuf_bytes: int, json_bytes: int) -> None:
        too_long = {}
        for path, shape in all_cases():
            for protocol, data in inputs(path, shape, protobuf_bytes, json_bytes):
                lines = Server().longest_turn(data)
                if lines > LINES_PER_TURN_MAX:
                    too_long[path, shape.name, protocol] = lines
        self.assertEqual({}, too_long)

    def test_no_turn_is_long_for_a_large_message(self) -> None:
        self.assert_turns_are_short(SAMPLE_BYTES, SAMPLE_BYTES)

    @if_long
    def test_no_turn_is_long_for_the_largest_message(self) -> None:
        self.assert_turns_are_short(WRITE_BYTES_MAX, 2 * MESSAGE_BYTES_MAX)

    def test_handler_that_visits_each_byte_is_noticed_over_each_protocol(self) -> None:
        def visit(call: Any, raw: bytes) -> None:
            for _ in raw:
                pass

        path = PATH_BY_NAME["KV/Put"]
        shape = next(shapes_of(METHODS[path].request.DESCRIPTOR))
        for protocol, data in inputs(path, shape, LINES_PER_TURN_MAX, LINES_PER_TURN_MAX):
            server = Server()
            server.methods[path.encode()] = Method(unary=visit)
            self.assertGreater(server.longest_turn(data), LINES_PER_TURN_MAX, protocol)
