"""
Requests whose head has come before are answered without reading it again.

Programs that call an API send the same lines with each call, but for the length of the body.  `twisted.web`
takes several times as long to read them as such a call takes itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web.http import RESPONSES, datetimeToString

END = b"\r\n\r\n"
HEADS_MAX = 1000
"""How many heads a site remembers; then it begins anew."""
WHOLE_BYTES_MAX = 64 * 1024
"""The longest body of a request that is answered this way."""

Serve: TypeAlias = Callable[[Any, bytes], None]
"""Answers a request, in the shape of one of `twisted.web`; the second argument is its body."""


class Repeat(NamedTuple):
    """What follows from a head."""

    body_bytes: int
    fields: bytes
    """The part of the answer's head that belongs to it."""
    serve: Serve


class HeaderCache:
    """The heads that a site has read, each with whether it came over TLS."""

    def __init__(self) -> None:
        self._known: dict[tuple[bytes, bool], Repeat] = {}

    def find(self, head: bytes, is_secure: bool) -> Repeat | None:
        """What follows from a head, if it is known."""
        return self._known.get((head, is_secure))

    def add(self, head: bytes, is_secure: bool, repeat: Repeat) -> None:
        """Remember a head."""
        if len(self._known) >= HEADS_MAX:
            self._known.clear()
        self._known[head, is_secure] = repeat


class Connection(Protocol):
    """The connection of a repeated request."""

    def answered(self, answer: bytes, rest: bytes) -> None:
        """Send a response; ``rest`` is the input that followed its request."""


class Repeated:
    """
    A request with a known head, in the shape of one of `twisted.web`, as far as an API needs it.

    Args:
        repeat: What follows from its head.
        connection: Its connection.

    Attributes:
        received: Whether its body is complete.
        rest: What came after it.
    """

    def __init__(self, repeat: Repeat, connection: Connection) -> None:
        self._repeat = repeat
        self._connection = connection
        self._status = 200
        self._fields = repeat.fields
        self._body = b""
        self.received = False
        self._ended: Deferred[None] | None = None
        self.rest = b""

    def data_received(self, data: bytes) -> None:
        """Take the next bytes, and serve the request once all of it is there."""
        self.rest = rest = self.rest + data if self.rest else data
        length = self._repeat.body_bytes
        if not self.received and len(rest) >= length:
            self.received = True
            self.rest = rest[length:]
            self._repeat.serve(self, rest[:length])

    def notifyFinish(self) -> Deferred[None]:
        """Fails when the connection is lost before the answer."""
        self._ended = Deferred()
        return self._ended

    def setResponseCode(self, status: int) -> None:
        """Set the status."""
        self._status = status

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Set a field of the answer, once."""
        self._fields += b"%b: %b\r\n" % (name, value)

    def write(self, body: bytes) -> None:
        """Add to the answer."""
        self._body += body

    def finish(self) -> None:
        """Send the answer."""
        self._ended = None
        reason = RESPONSES.get(self._status, b"Unknown Status")
        head = b"HTTP/1.1 %d %b\r\nDate: %b\r\n%b\r\n" % (
            self._status,
            reason,
            datetimeToString(),
            self._fields,
        )
        # Release both now: the caller may keep this object alive until the next garbage collection.
        body, rest, self._body, self.rest = self._body, self.rest, b"", b""
        self._connection.answered(head + body, rest)

    def lost(self, reason: Failure) -> None:
        """Tell that the connection is lost."""
        ended, self._ended = self._ended, None
        if ended is not None:
            ended.errback(reason)
