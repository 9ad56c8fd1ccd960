"""
The gRPC server state machine: consumes HTTP/2 bytes and calls handlers, without I/O.

It follows PROTOCOL-HTTP2.md and otherwise grpc-go, whose messages and codes etcd's clients expect.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from typing import Any

from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import (
    SENT_MESSAGE_BYTES_MAX,
    UNREAD_LIMIT_ERROR_MESSAGE,
    Call,
    Method,
    Receiver,
    Refusal,
    Request,
)
from twistedetcd.protocols.grpc.compression import DecompressionError, gunzip
from twistedetcd.protocols.grpc.counting import (
    UNATTRIBUTED_TRAFFIC_COUNTERS,
    CallCounters,
    get_unattributed_counters,
)
from twistedetcd.protocols.grpc.request_headers import (
    TIMEOUT_HEADER,
    RequestParser,
    find_request_refusal,
    parse_timeout_header,
)
from twistedetcd.protocols.http2.framing import QUEUED_RESPONSE_BYTES_MAX, EventKind
from twistedetcd.protocols.http2.keepalive import PingStrikes
from twistedetcd.protocols.http2.server import ServerConnection

__all__ = [
    "MESSAGE_BYTES_MAX",
    "SENT_MESSAGE_BYTES_MAX",
    "Call",
    "Code",
    "Connection",
    "Method",
    "Receiver",
    "Refusal",
    "Request",
]

MESSAGE_BYTES_MAX = 4 * 1024 * 1024
POSTPONED_READS_MAX = 1000  # reads postponed by backpressure, per connection
PARTIAL_BODY_BYTES_MAX = 48 * 1024 * 1024  # bodies not complete yet, over all calls of a connection

(
    _STREAM_OPENED_EVENT,
    _WHOLE_REQUEST_EVENT,
    _DATA_RECEIVED_EVENT,
    _STREAM_ENDED_EVENT,
    _STREAM_RESET_EVENT,
    _STREAM_WRITABLE_EVENT,
    _,
) = EventKind


class Connection:
    """
    The server-side gRPC state of one client connection.

    Args:
        methods: The methods that are served, by path.
        wake: Called when output first becomes available after `take_output`.
        message_bytes_max: Largest request message, before and after decompression.
        max_concurrent_streams: The HTTP/2 stream limit to advertise and enforce.
        terms: Converts a request's metadata for the handlers, as ``request.terms``.
        failed: Called in the ``except`` clause when the handler of a unary call raised; the call fails with
            INTERNAL.  If omitted, the exception propagates from `receive`.
        pings: Enforces the client's ping rate; `None` for no limit.
        counters: Counts the calls.
    """

    def __init__(
        self,
        methods: Mapping[bytes, Method],
        wake: Callable[[], None],
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        max_concurrent_streams: int | None = None,
        terms: Callable[[Request], Any] | None = None,
        failed: Callable[[], None] | None = None,
        pings: PingStrikes | None = None,
        counters: CallCounters | None = None,
    ) -> None:
        self.common_name: str | None = None
        """The common name of the client certificate, if one was presented."""
        self.peer: Any = None
        """The client's ``IAddress``."""
        self.traffic = UNATTRIBUTED_TRAFFIC_COUNTERS
        """The counters of the latest caller, to which the connection's bytes are attributed."""
        self._get_traffic_counters = get_unattributed_counters if counters is None else counters.traffic_of
        self._last_caller_metadata: Any = None
        parser = RequestParser(methods, terms, counters)
        self._on_handler_failure = failed
        self.wake = wake
        self._message_bytes_max = message_bytes_max
        self.http2 = ServerConnection(
            parser.parse_request_headers,
            Call,
            max_concurrent_streams,
            TIMEOUT_HEADER,
            parse_timeout_header,
            pings,
        )
        self.has_output = True
        self.streaming_call_count = 0
        """Streaming calls in progress; they end when the client likes, so they do not count as load."""
        self.pending_unary_call_count = 0
        """The number of unary calls that await a handler's response."""
        self.transport_buffered_bytes = (
            0  # output returned by `take_output`, but not by the transport; the owner counts it
        )
        self.unread_bytes_max = QUEUED_RESPONSE_BYTES_MAX  # above it calls fail
        self._was_unread_limit_exceeded = False  # as of the last large response
        self.postponed_read_calls: dict[Call, None] = {}
        """Reads to execute again, in order, once the client has consumed earlier responses."""
        self._last_resumed_read: Call | None = None  # the most recently resumed read
        self._has_call_deadlines = False
        self.deadline = inf  # the earliest call deadline at the last `check_timeouts`
        self._partial_body_bytes = 0

    def unread_response_bytes(self) -> int:
        """Return the unsent response bytes: blocked by flow control, queued, or awaiting the transport."""
        return self.http2.queued_response_bytes + self.http2.output_body_bytes + self.transport_buffered_bytes

    def is_overloaded(self) -> bool:
        """Return whether the responses buffered without backpressure exceed `unread_bytes_max`."""
        self._was_unread_limit_exceeded = (
            self.unread_response_bytes() - self.http2.queued_backpressured_bytes > self.unread_bytes_max
        )
        return self._was_unread_limit_exceeded

    def can_send_large_response(self, call: Call) -> bool:
        """Return whether a large read response may be sent now. Postponed reads have priority."""
        return call is self._last_resumed_read or (
            not self.postponed_read_calls and self.unread_response_bytes() <= self.unread_bytes_max
        )

    def postpone_read(self, call: Call) -> bool:
        """Queue a read RPC until buffer space is free for its response; return false if the queue is full."""
        if len(self.postponed_read_calls) >= POSTPONED_READS_MAX:
            return False
        self.postponed_read_calls[call] = None
        self.pending_unary_call_count -= (
            1  # postponed calls must not stop WINDOW_UPDATE frames from being read
        )
        return True

    def resume(self) -> None:
        """Execute the oldest postponed read, if buffer space is free and the previous one has finished."""
        is_free = self._last_resumed_read is None or self._last_resumed_read.done
        if self.postponed_read_calls and is_free and self.unread_response_bytes() <= self.unread_bytes_max:
            self._last_resumed_read = call = next(iter(self.postponed_read_calls))
            del self.postponed_read_calls[call]
            self.pending_unary_call_count += 1
            assert call.again is not None, "only reads that can be repeated are postponed"
            try:
                call.again()
            except Exception:
                self._end_call_after_handler_error(call)
            if call.done:
                call.again = None

    def mark_output_pending(self) -> None:
        """Mark the connection as having pending output, and call `wake` if it had none."""
        if not self.has_output:
            self.has_output = True
            self.wake()

    def take_output(self) -> list[bytes | memoryview]:
        """Return and clear the pending output."""
        out = self.http2.out
        self.http2.out = []
        self.has_output = False
        self.http2.reset_output_counters()
        return out

    def receive(self, data: bytes, now: float) -> int:
        """
        Process received bytes and return the number of unary calls dispatched.

        ``now`` is in seconds, on the same clock as for `check_timeouts`.
        """
        served = 0
        limit = self._message_bytes_max
        for kind, call, argument in self.http2.receive(data, now):
            if kind is _STREAM_OPENED_EVENT:
                call.connection = self
                request = call.request
                request.calls.started += 1
                if request.terms != self._last_caller_metadata or self.traffic.is_stale:
                    self.traffic, self._last_caller_metadata = (
                        self._get_traffic_counters(call),
                        request.terms,
                    )
                self.traffic.requests += 1
                varying_value = call.per_call_header_value
                if varying_value is not None and varying_value.__class__ is float:
                    call.deadline = now + varying_value
                    self._has_call_deadlines = True
                elif varying_value is not None or request.unary is None:
                    self._on_stream_opened(call)
                    continue
                if request.unary is None:
                    self._on_stream_opened(call)
            elif kind is _WHOLE_REQUEST_EVENT:
                unary = call.request.unary
                if (
                    unary is not None
                    and argument[:1] == b"\0"
                    and int.from_bytes(argument[1:5], "big") == len(argument) - 5 <= limit
                    and not self._was_unread_limit_exceeded
                ):
                    served += 1
                    try:
                        unary(call, argument[5:])
                    except Exception:
                        self._end_call_after_handler_error(call)
                else:
                    self._on_data(call, argument)
                    served += self._on_request_ended(call)
            elif kind is _DATA_RECEIVED_EVENT:
                self._on_data(call, argument)
            elif kind is _STREAM_ENDED_EVENT:
                served += self._on_request_ended(call)
            elif kind is _STREAM_RESET_EVENT:
                call.cancel()
            elif kind is _STREAM_WRITABLE_EVENT:
                self._notify_receiver_writable(call)
        self.pending_unary_call_count += served
        http2 = self.http2
        # Go clients send a PING after each response. Its acknowledgement waits for the next response, or for
        # `check_timeouts`, which saves both sides a system call.
        if not self.has_output and (
            http2.draining  # the connection may have lost its last call
            or (http2.out and not (self.pending_unary_call_count and http2.has_only_ping_ack))
        ):
            self.mark_output_pending()
        self.traffic.received_bytes += len(data)
        self.traffic.peer = self.peer
        return served

    def pause_output(self) -> None:
        """Buffer `Call.send` output while the transport is paused."""
        self.http2.pause_output()

    def resume_output(self) -> None:
        """Flush buffered output after the transport resumes."""
        for _, call, _ in self.http2.resume_output():
            self._notify_receiver_writable(call)
        if self.http2.out:
            self.mark_output_pending()

    def check_timeouts(self, now: float, reading: bool = True) -> None:
        """
        Fail calls past their deadline, and close the connection if the client stalls within a frame.

        This also releases a PING acknowledgement that has waited for a response.

        ``reading`` says whether the transport is currently being read.
        """
        for kind, call, _ in self.http2.check_timeouts(now, reading):
            if kind is _STREAM_RESET_EVENT:
                call.cancel()
        if self.http2.out:
            self.mark_output_pending()
        if self._has_call_deadlines:
            for call in list(self.http2.streams.values()):
                if call.deadline is not None and call.deadline <= now:
                    call.break_off(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
            deadlines = [call.deadline for call in self.http2.streams.values() if call.deadline is not None]
            self._has_call_deadlines = bool(deadlines)
            self.deadline = min(deadlines, default=inf)

    @property
    def has_pending_io(self) -> bool:
        """Whether input or output is pending, in which case `check_timeouts` must be called frequently."""
        return bool(
            self.has_output
            or self.http2.has_incomplete_input
            or self.postponed_read_calls
            or self.unread_response_bytes() > 0
        )

    def connection_lost(self) -> None:
        """
        Cancel all calls, as the transport is gone, and drop the references that would form cycles.

        Raises:
            Exception: The first error from a cancellation callback, after all calls are cancelled.
        """
        calls = list(self.http2.streams.values())
        self.http2.discard_streams()
        self.wake, self._on_handler_failure, self._last_resumed_read = _do_nothing, None, None
        problem = None
        for call in calls:
            try:
                call.cancel()
            except Exception as error:
                problem = problem or error
        if problem is not None:
            raise problem

    def remove_call(self, call: Call) -> None:
        """Release a finished call's buffer and update the call counts."""
        call.again = call.on_cancelled = None  # they may refer to the call
        if call.partial is not None:
            self._partial_body_bytes -= len(call.partial)
            call.partial = None
        if call.receiver is not None:
            self.streaming_call_count -= 1
            call.receiver = None  # it refers to the call, and the cycle would wait for the garbage collector
        elif call in self.postponed_read_calls:
            del self.postponed_read_calls[call]
        elif call.request.unary is not None and call.is_remote_closed and not call.rejected:
            self.pending_unary_call_count -= 1

    def ping(self) -> None:
        """Ping the client, to see whether it is alive."""
        self.http2.ping()
        self.mark_output_pending()

    def drain(self) -> None:
        """Tell the client to make no new calls; see `ServerConnection.drain`."""
        self.http2.drain()
        self.mark_output_pending()

    def finish_draining(self) -> None:
        """Stop accepting calls without waiting for the client's acknowledgement."""
        self.http2.finish_draining()
        self.mark_output_pending()

    def _on_stream_opened(self, call: Call) -> None:
        request = call.request
        refusal = (
            request.refusal
            if call.per_call_header_value is None
            else find_request_refusal(request, call.per_call_header_value)
        )
        if refusal is not None:
            call.request = request._replace(unary=None, stream=None)  # what still comes is dropped
            call.refuse(refusal)
        elif request.stream is not None:
            receiver = request.stream(call)
            if not call.done:  # it may have refused already
                self.streaming_call_count += 1
                call.receiver = receiver

    @staticmethod
    def _notify_receiver_writable(call: Call) -> None:
        if call.receiver is not None and not call.done:
            call.receiver.writable()

    def _on_data(self, call: Call, data: bytes) -> None:
        """Buffer request data and deliver complete messages."""
        if call.done:
            return
        if (
            call.receiver is not None
            and not call.partial
            and data[:1] == b"\0"
            and int.from_bytes(data[1:5], "big") == len(data) - 5 <= self._message_bytes_max
        ):
            # Fast path: the frame holds exactly one message.
            call.request.calls.received += 1
            self.traffic.requests += 1
            call.receiver.message_received(data[5:])
            call.taken(len(data))
            return
        if call.partial is None:
            call.partial = bytearray()
        call.partial += data
        self._partial_body_bytes += len(data)
        if call.receiver is not None:
            while not call.done and (message := self._pop_request_message(call)) is not None:
                call.request.calls.received += 1
                self.traffic.requests += 1
                call.receiver.message_received(message)
        elif len(call.partial) >= 5:
            self._reject_if_message_oversized(call, int.from_bytes(call.partial[1:5], "big"))
        if self._partial_body_bytes > PARTIAL_BODY_BYTES_MAX:
            call.reject(Code.RESOURCE_EXHAUSTED, "grpc: too many unfinished messages on this connection")
        call.taken(len(data))

    def _on_request_ended(self, call: Call) -> int:
        """Handle the end of a request; return 1 if a unary call was dispatched."""
        if call.done:
            return 0
        if call.receiver is not None:
            if call.partial:
                call.break_off(Code.INTERNAL, "unexpected EOF")
            else:
                call.receiver.half_closed()
            return 0
        unary = call.request.unary
        message = self._pop_request_message(call)
        if call.done:
            return 0
        if message is None or unary is None:
            call.reject(Code.UNKNOWN, "unexpected EOF" if call.partial else "EOF")  # as grpc-go does
            return 0
        if call.partial:
            call.reject(Code.INTERNAL, "grpc: a unary request has one message, more bytes followed it")
            return 0
        if self._was_unread_limit_exceeded and self.is_overloaded():
            call.reject(Code.RESOURCE_EXHAUSTED, UNREAD_LIMIT_ERROR_MESSAGE)
            return 0
        try:
            unary(call, message)
        except Exception:
            self._end_call_after_handler_error(call)
        return 1

    def _end_call_after_handler_error(self, call: Call) -> None:
        """End the call whose handler raised; called in the ``except`` clause."""
        if self._on_handler_failure is None:
            raise
        self._on_handler_failure()
        call.break_off(Code.INTERNAL, "internal error")

    def _pop_request_message(self, call: Call) -> bytes | None:
        """Pop the next complete request message, if any; fail the call if it is invalid."""
        partial = call.partial
        if partial is None or len(partial) < 5:
            return None
        length = int.from_bytes(partial[1:5], "big")
        if self._reject_if_message_oversized(call, length) or len(partial) < length + 5:
            return None
        compressed = partial[0]
        message = bytes(partial[5 : length + 5])
        del partial[: length + 5]
        self._partial_body_bytes -= length + 5
        if not compressed:
            return message
        if compressed != 1:
            call.reject(Code.INTERNAL, f"grpc: received unexpected payload format {compressed}")
            return None
        if call.request.encoding == b"identity":
            call.reject(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
            return None
        call.compress()
        try:
            return gunzip(message, self._message_bytes_max)
        except DecompressionError as error:
            call.reject(error.code, str(error))
            return None

    def _reject_if_message_oversized(self, call: Call, length: int) -> bool:
        if length <= self._message_bytes_max:
            return False
        call.reject(
            Code.RESOURCE_EXHAUSTED,
            f"grpc: received message larger than max ({length} vs. {self._message_bytes_max})",
        )
        return True


def _do_nothing() -> None:
    """Do nothing: a lost connection has no output to write."""
