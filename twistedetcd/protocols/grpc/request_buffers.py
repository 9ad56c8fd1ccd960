"""
Bounds the memory of unfinished request messages by flow control, without I/O.

Clients interleave the frames of their calls. If every stream could send freely, a thousand large messages
would all be nearly complete before the first could be processed. So:

1. A message that fits a stream's initial window is never delayed.
2. A larger one needs a *grant*, which opens the window for all of it, and reserves its size until the call is
   answered. While the reservations fill the budget, further messages wait in order.
3. If a connection's granted messages stop arriving, they lose their reservations. The silence may be that of
   the whole connection, and a window cannot be taken back, so the waiting messages are not granted blindly.
   Each gets a few bytes of window, and those that use them wait in order again.
4. Stalled messages keep their memory until a ceiling is reached. They are then the first to be rejected.

The connection's own window is never withheld, because that would delay small calls too.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

from twistedetcd.protocols.http2.floods import TINY_WINDOW_INCREMENT_BYTES
from twistedetcd.protocols.http2.framing import FRAME_BYTES_MAX, REQUEST_WINDOW_BYTES

if TYPE_CHECKING:
    from twistedetcd.protocols.grpc.calls import Call

PARTIAL_BODY_BYTES_MAX = 48 * 1024 * 1024
"""A connection's budget for granted messages."""
PORT_PARTIAL_BODY_BYTES_MAX = 128 * 1024 * 1024
"""The budget of all connections together. A member's queues for writes hold as much."""
CONCURRENT_GRANTS_MIN = 4
"""No message reserves more than this share of the budget, so that a huge, slow one does not block others."""
CALLS_BELOW_CEILING = 1000
"""So many calls on a connection can fill their initial windows without reaching the ceiling."""
CONNECTIONS_BELOW_CEILING = 3
"""The port's ceiling is that of so many connections: Kubernetes usually has three API servers."""
UNTRACKED_MESSAGE_BYTES_MAX = 256
"""Such a message takes less memory than its stream. It is never rejected, which protects lease renewals."""
STALL_SECONDS = 0.5
"""Granted messages that together advance less than `PROGRESS_BYTES_MIN` in this time have stalled."""
PROGRESS_BYTES_MIN = 2 * FRAME_BYTES_MAX
"""More than nothing, or a sender could keep the budget with a byte now and then."""
HANDLER_SECONDS_MAX = 10.0
"""An unanswered call loses its reservation after this time: its handler may be waiting for another call."""
UNFINISHED_LIMIT_ERROR_MESSAGE = "grpc: too many unfinished messages on this connection"


def ceiling_bytes(message_bytes_max: int) -> int:
    """Return the most that a connection may buffer in unfinished messages."""
    granted_bytes = PARTIAL_BODY_BYTES_MAX + (CONCURRENT_GRANTS_MIN + 1) * message_bytes_max
    # Twice, because messages that seemed stalled may resume beside those that were granted in their place.
    return CALLS_BELOW_CEILING * REQUEST_WINDOW_BYTES + 2 * granted_bytes


@dataclass(slots=True, eq=False)
class UnfinishedMessage:
    """A request message of which only a part has arrived."""

    call: Call
    size: int
    started_at: float
    progressed_at: float
    """When it last grew by a frame's size, or was given more window. Infinite while we hold it back."""
    buffered_bytes: int = 0
    is_granted: bool = False
    has_stalled: bool = False


def rejection_rank(message: UnfinishedMessage, now: float) -> tuple[int, float]:
    """Order messages for rejection: the longest stalled, then those that stalled before, then the newest."""
    if now - message.progressed_at >= STALL_SECONDS:
        return 0, message.progressed_at
    return 1 if message.has_stalled else 2, -message.started_at


class PortRequestBuffers:
    """The totals of the `RequestBuffers` of a port's connections."""

    def __init__(self) -> None:
        self.buffered_bytes = self.reserved_bytes = 0
        self.messages: dict[UnfinishedMessage, None] = {}
        self.waiting_connections: dict[RequestBuffers, None] = {}

    def grant_waiting_messages(self, now: float) -> None:
        """Let the connections that wait for the port's budget take turns."""
        while self.waiting_connections and self.reserved_bytes < PORT_PARTIAL_BODY_BYTES_MAX:
            buffers = next(iter(self.waiting_connections))
            del self.waiting_connections[buffers]
            if buffers.grant_oldest_message(now):
                self.waiting_connections[buffers] = None


class RequestBuffers:
    """
    Decides when the calls of one connection may send more.

    Attributes:
        buffered_bytes: The bytes of unfinished messages.
        waiting: The messages that have used up their window and need a grant, in order.
        reservations: The bytes that each call has reserved.
        dispatched: The calls with a reservation whose request is complete, and since when.
    """

    def __init__(self, port: PortRequestBuffers, message_bytes_max: int) -> None:
        self._port = port
        self._ceiling_bytes = ceiling_bytes(message_bytes_max)
        self._messages: dict[Call, UnfinishedMessage] = {}
        self.buffered_bytes = self._reserved_bytes = 0
        self.waiting: dict[Call, UnfinishedMessage] = {}
        self.reservations: dict[Call, int] = {}
        self.dispatched: dict[Call, float] = {}
        self._now = self._progressed_at = 0.0
        self._bytes_since_progress = 0

    def record_data(self, call: Call, length: int, buffered_bytes: int, size: int, now: float) -> None:
        """
        Account for received data, and return as much window as the limits allow.

        Args:
            call: The call that received it.
            length: The length of the data.
            buffered_bytes: How much of the call's current message has arrived, including this data.
            size: The whole size of that message, or 0 if it is not known yet.
            now: The current time in seconds.
        """
        self._now = now
        call.owed_window_bytes += length
        if size <= REQUEST_WINDOW_BYTES and call.owed_window_bytes > 0:
            call.taken(call.owed_window_bytes)
            call.owed_window_bytes = 0
        if size <= UNTRACKED_MESSAGE_BYTES_MAX:
            return
        message = self._messages.get(call)
        if message is None:
            message = self._messages[call] = UnfinishedMessage(call, size, now, now)
            self._port.messages[message] = None
        if buffered_bytes // FRAME_BYTES_MAX > message.buffered_bytes // FRAME_BYTES_MAX:
            self._record_progress(message)
        self._add_buffered_bytes(buffered_bytes - message.buffered_bytes)
        message.buffered_bytes = buffered_bytes
        self.request_grant(call)
        if self.buffered_bytes > self._ceiling_bytes:
            self._reject_messages(self._messages.values())
        elif self._port.buffered_bytes > CONNECTIONS_BELOW_CEILING * self._ceiling_bytes:
            self._reject_messages(self._port.messages)

    def _record_progress(self, message: UnfinishedMessage) -> None:
        message.progressed_at = self._now
        if message.is_granted:
            if message.call not in self.reservations:
                self._reserve(message)
            self._bytes_since_progress += FRAME_BYTES_MAX
            if self._bytes_since_progress >= PROGRESS_BYTES_MIN:
                self._progressed_at, self._bytes_since_progress = self._now, 0

    def request_grant(self, call: Call) -> None:
        """Grant the call's message or let it wait, if it needs a grant."""
        message = self._messages.get(call)
        if message is None or message.is_granted or message.size <= REQUEST_WINDOW_BYTES:
            return
        if call.is_paused:
            message.progressed_at = inf
        elif not (self.waiting or self._port.waiting_connections) and self._fits(message):
            self._grant(message)
        elif call.receive_window < FRAME_BYTES_MAX:
            # Only now has the sender shown that it would use a grant.
            message.progressed_at = inf
            self.waiting[call] = message
            self._grant_waiting_messages()

    def finish_message(self, call: Call) -> None:
        """Stop counting a complete message. Its reservation lasts, so a slow handler slows the client."""
        message = self._messages.pop(call, None)
        if message is not None:
            del self._port.messages[message]
            self.waiting.pop(call, None)
            self._add_buffered_bytes(-message.buffered_bytes)
            if call in self.reservations:
                self.dispatched[call] = self._now

    def release(self, call: Call) -> None:
        """Stop counting the call's message, and pass on its reservation."""
        self.finish_message(call)
        if call in self.reservations:
            self._cancel_reservation(call)
            self._grant_waiting_messages()

    def release_answered_calls(self) -> None:
        """Pass on the reservations of answered calls. `Call.reply` does not, to keep small calls cheap."""
        for call in [call for call in self.dispatched if call.done]:
            self._cancel_reservation(call)
        self._grant_waiting_messages()

    def release_all(self) -> None:
        """Release everything, because the connection is lost."""
        self.waiting.clear()
        self._port.waiting_connections.pop(self, None)
        for call in [*self._messages, *self.reservations]:
            self.release(call)

    def check_stalls(self, now: float, is_reading: bool) -> None:
        """Cancel the reservations of stalled senders and handlers."""
        self._now = now
        for call in [call for call, since in self.dispatched.items() if now - since >= HANDLER_SECONDS_MAX]:
            self._cancel_reservation(call)
        if not is_reading:
            self._progressed_at = now  # the silence is ours
        elif now - self._progressed_at >= STALL_SECONDS and len(self.reservations) > len(self.dispatched):
            for call in [call for call in self.reservations if call not in self.dispatched]:
                self._messages[call].has_stalled = True
                self._cancel_reservation(call)
            for message in self.waiting.values():
                self._open_window(message, TINY_WINDOW_INCREMENT_BYTES)
            self.waiting.clear()
        self.release_answered_calls()

    def _grant_waiting_messages(self) -> None:
        if self.waiting:
            self._port.waiting_connections[self] = None
        self._port.grant_waiting_messages(self._now)

    def grant_oldest_message(self, now: float) -> bool:
        """Grant the message that has waited longest, if it fits; return whether another one is waiting."""
        self._now = max(self._now, now)
        message = next(iter(self.waiting.values()), None)
        if message is None or not self._fits(message):
            return False
        del self.waiting[message.call]
        self._grant(message)
        return bool(self.waiting)

    def _fits(self, message: UnfinishedMessage) -> bool:
        connection = message.call.connection
        return (
            self._reserved_bytes < PARTIAL_BODY_BYTES_MAX
            and self._port.reserved_bytes < PORT_PARTIAL_BODY_BYTES_MAX
            # A large write often has a large response, which cannot be postponed once the write is done.
            and (connection.has_space_for_response(message.size) or connection.is_request_overtaken)
        )

    def _grant(self, message: UnfinishedMessage) -> None:
        message.is_granted = True
        message.call.connection.is_request_overtaken = False
        self._progressed_at, self._bytes_since_progress = self._now, 0
        self._reserve(message)
        # After the message, the stream has its initial window again.
        self._open_window(message, message.call.owed_window_bytes + message.size - message.buffered_bytes)

    def _open_window(self, message: UnfinishedMessage, length: int) -> None:
        call = message.call
        message.progressed_at = self._now
        if length > 0:
            call.owed_window_bytes -= length
            call.connection.http2.open_receive_window(call, length)
            call.connection.mark_output_pending()

    def _reserve(self, message: UnfinishedMessage) -> None:
        length = min(message.size, PARTIAL_BODY_BYTES_MAX // CONCURRENT_GRANTS_MIN)
        self.reservations[message.call] = length
        self._reserved_bytes += length
        self._port.reserved_bytes += length

    def _cancel_reservation(self, call: Call) -> None:
        length = self.reservations.pop(call)
        self.dispatched.pop(call, None)
        self._reserved_bytes -= length
        self._port.reserved_bytes -= length

    def _add_buffered_bytes(self, change: int) -> None:
        self.buffered_bytes += change
        self._port.buffered_bytes += change

    def _reject_messages(self, messages: Iterable[UnfinishedMessage]) -> None:
        """Free a good part of the budget at once, so that a flood does not cause a sort for every frame."""
        excess_bytes = PARTIAL_BODY_BYTES_MAX // CONCURRENT_GRANTS_MIN
        for message in sorted(messages, key=lambda message: rejection_rank(message, self._now)):
            message.call.connection.counters.record_refusal("unfinished_requests")
            message.call.connection.reject_unfinished_call(message.call)
            excess_bytes -= message.buffered_bytes
            if excess_bytes <= 0:
                break
