"""
Counts large HTTP/1.1 responses against a port's memory before they are encoded, and lets reads wait for it.

The rule is that of gRPC, whose budget they share: a read whose response does not fit is executed again later,
so that it holds no memory meanwhile.  The response to a write cannot be produced again, so it never waits.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import NamedTuple

from twistedetcd.protocols.grpc.response_buffers import PortResponseBuffers, is_ordinary
from twistedetcd.protocols.http1.connections import ServedConnection
from twistedetcd.util.logger import Logger

ENCODING_FACTOR = 3
"""While it is encoded, a response takes about so many times its size: as parsed protobuf, and as JSON."""


class _WaitingRead(NamedTuple):
    length: int
    again: Callable[[], object]


class Reservations:
    """
    The large responses of a port that are being produced, and the reads that wait for space.

    Args:
        buffers: The port's limit.
        on_use: Called for each response.  The owner must then check the limit regularly, and call `on_check`.
    """

    _log = Logger()

    def __init__(self, buffers: PortResponseBuffers, on_use: Callable[[], None]) -> None:
        self._buffers = buffers
        self._on_use = on_use
        self._reserved: dict[ServedConnection, int] = {}
        self._waiting: OrderedDict[ServedConnection, _WaitingRead] = OrderedDict()
        self._had_last_turn = False

    def __len__(self) -> int:
        return len(self._reserved) + len(self._waiting)

    @property
    def waiting_bytes(self) -> int:
        """The size of the responses that wait."""
        return sum(read.length for read in self._waiting.values())

    def reserve(self, connection: ServedConnection, length: int, again: Callable[[], object] | None) -> bool:
        """Return whether a response may be encoded now.  If not, ``again`` is called once there is space."""
        if is_ordinary(length):
            # It never waits, so it reserves nothing: a steady supply would starve the reads that do.
            return True
        self._on_use()
        is_resumed = connection in self._reserved
        fits = not self._waiting and not self._buffers.budget.is_full
        if again is not None and not is_resumed and not fits:
            self._waiting[connection] = _WaitingRead(length, again)
            return False
        self._hold(connection, length)
        return True

    def _hold(self, connection: ServedConnection, length: int) -> None:
        held_bytes = ENCODING_FACTOR * length
        self._buffers.admit(self, held_bytes - self._reserved.get(connection, 0))
        self._reserved[connection] = held_bytes

    def discard(self, connection: ServedConnection) -> None:
        """Record that a connection's response is in its transport, or will never be."""
        self._reserved.pop(connection, None)
        self._waiting.pop(connection, None)

    def on_check(self, has_waiting_grpc_calls: bool) -> None:
        """
        Add the reservations to the port's new count, and execute the oldest waiting reads that fit.

        They are added only after the check, so that they delay reads but never make it end a stalled
        client.  Their memory is free again as soon as their own clients read.

        gRPC calls get only the space that the reads leave.  While some wait, the two protocols therefore take
        turns, so that neither can starve the other.
        """
        self._buffers.admit(self, sum(self._reserved.values()))
        if self._buffers.budget.is_full:
            return
        self._had_last_turn = not (has_waiting_grpc_calls and self._had_last_turn)
        while self._had_last_turn and self._waiting and not self._buffers.budget.is_full:
            connection, read = self._waiting.popitem(last=False)
            self._hold(connection, read.length)
            try:
                read.again()
            except Exception:  # the other reads must not suffer for one handler's bug
                self._log.failure("request handler failed unexpectedly; closing the connection")
                connection.abortConnection()
