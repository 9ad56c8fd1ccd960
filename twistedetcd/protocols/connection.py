"""The Twisted protocol that moves bytes between a transport and the gRPC state machine."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IProtocolFactory, IPushProducer, ISSLTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.protocols.grpc import web
from twistedetcd.protocols.grpc.calls import Call
from twistedetcd.protocols.http2.keepalive import ConnectionLifetime, KeepaliveAction, PingStrikes
from twistedetcd.protocols.input_share import is_busy_read
from twistedetcd.protocols.rejections import Rejection
from twistedetcd.protocols.tcp import disable_nagle
from twistedetcd.protocols.timeouts import CHECK_INTERVAL_SECONDS
from twistedetcd.protocols.tls.certificates import common_name
from twistedetcd.protocols.tls.fields import Certificate
from twistedetcd.protocols.writing import can_write_now, write_now
from twistedetcd.util.logger import Logger

if TYPE_CHECKING:
    from twistedetcd.protocols.port import ClientPortFactory

QUEUED_OUTPUT_BYTES_MAX = 1 << 20  # reading pauses above this much unsent output
CALLS_IN_FLIGHT_MAX = 1000  # reading pauses above this many unary calls in flight on a connection
DRAIN_PING_TIMEOUT_SECONDS = 1.0  # wait for the PING acknowledgement before refusing new calls


@implementer(IPushProducer)
class GRPCProtocol(Protocol):
    """
    A client's HTTP/2 connection.

    It queues output while the transport is full, and pauses reading while too much output or too many calls
    are pending, or the input share is spent.  It writes directly to an idle TCP socket, saving a reactor
    iteration and three system calls.
    """

    _log = Logger()
    transport: Any  # a TCP or TLS transport: also an IConsumer and an IPushProducer
    next_timeout_check_round: int | None = None
    """The connection's sleep state, which `twistedetcd.protocols.timeouts.TimeoutScheduler` maintains."""

    def __init__(self, factory: ClientPortFactory) -> None:
        self._turn_scheduler = factory.turn
        self._clock = factory.clock
        self._port_factory = factory
        self._ping_strikes = PingStrikes(factory.keepalive.ping_min_seconds)
        self.grpc = web.Connection(
            factory.methods,
            self._on_output_pending,
            factory.message_bytes_max,
            factory.max_concurrent_streams,
            factory.terms,
            self._on_handler_failure,
            self._ping_strikes,
            factory.counters,
            factory.buffers,
            factory.input_policy,
        )
        self._keepalive_tracker = ConnectionLifetime(
            factory.keepalive, self._clock.seconds(), factory.connections_made
        )
        self._drain_started_at: float | None = None
        self._is_write_blocked = False
        self._queued_output_chunks: list[bytes | memoryview] = []
        self._queued_output_bytes = 0
        self._is_reading_enabled = True
        self._input_turn: Deferred[None] | None = None
        """Set while reading is paused for the port's input share."""
        self._is_closing = False
        # Whether postponed reads are scheduled for the next reactor iteration.
        self._has_scheduled_postponed_reads = False
        self._selected_write_method: Callable[[bytes], bool]  # returns whether everything was sent

    def connectionMade(self) -> None:
        if can_write_now(self.transport):
            self._selected_write_method = self._write_to_socket
        elif hasattr(self.transport, "write_now"):  # `UnbufferedTLSTransport`, or a wrapper around it
            self._selected_write_method = self._write_to_tls_transport
        else:
            self._selected_write_method = self._write_to_transport_buffer
        disable_nagle(self.transport)
        self.grpc.peer = self.transport.getPeer()
        self.grpc.http2.on_invalid_request = partial(
            self._port_factory.rejected_clients.record_request, Rejection.PROTOCOL, self.grpc.peer
        )
        if ISSLTransport.providedBy(self.transport):
            if self._port_factory.http is not None:
                self._ping_strikes.limit_only_floods()
            certificate: Any = self.transport.getPeerCertificate()
            self.grpc.common_name = (
                None if certificate is None else common_name(Certificate.from_openssl(certificate))
            )
        self.transport.registerProducer(self, True)
        if self._port_factory.http is not None:
            self.grpc.build_http_bridge = partial(self._build_http_bridge, self._port_factory.http)
        self._port_factory.connection_made(self)
        self._turn_scheduler.write(self)

    def _build_http_bridge(self, http: IProtocolFactory, call: Call) -> web.HTTPBridge:
        bridge_class = web.SecureHTTPBridge if ISSLTransport.providedBy(self.transport) else web.HTTPBridge
        return bridge_class(call, http, self.transport, self._port_factory.clock)

    def dataReceived(self, data: bytes) -> None:
        calls = 0
        if self.next_timeout_check_round is not None:
            self._port_factory.wake(self)
        self._turn_scheduler.receiving()
        now = self._keepalive_tracker.last_activity_at = self._clock.seconds()
        try:
            calls = self.grpc.receive(data, now)
        except Exception:
            self._abort_after_handler_error("stream handler failed; closing the connection")
        else:
            if self.grpc.pending_unary_call_count > CALLS_IN_FLIGHT_MAX:
                self._pause_reading()
            unfinished_count = self.grpc.request_buffers.unfinished_count
            if is_busy_read(len(data), calls + self.grpc.skipped_call_count, unfinished_count):
                self._on_busy_read(self._clock.seconds() - now)
        self._turn_scheduler.received(self, calls)

    def _on_busy_read(self, seconds: float) -> None:
        share = self._port_factory.input_share
        # TLS delivers the rest of a socket's read even after a pause.
        if share is not None and share.on_busy_read(seconds) and self._input_turn is None:
            self._pause_reading()
            self._input_turn = share.wait(self, seconds)
            self._input_turn.addCallbacks(self._on_input_turn, lambda failure: failure.trap(CancelledError))

    def _on_input_turn(self, _: None) -> None:
        self._input_turn = None
        self._resume_reading()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._input_turn is not None:
            self._input_turn.cancel()
            self._input_turn = None  # Its canceller refers to this object.
        self._port_factory.connection_lost(self)
        self._turn_scheduler.forget(self)
        self._selected_write_method = _discard_output
        self._is_closing = True
        self._queued_output_chunks.clear()
        try:
            self.grpc.connection_lost()
        except Exception:
            self._log.failure("failed to cancel a gRPC call")

    def _on_handler_failure(self) -> None:
        self._log.failure("unary call handler failed")

    def _abort_after_handler_error(self, message: str) -> None:
        """Close the connection after a handler's bug: its state can no longer be trusted."""
        self._log.failure(message)
        self._selected_write_method = _discard_output
        self._is_closing = True
        self.transport.abortConnection()

    def check_timeouts(self, now: float) -> float | None:
        """
        Enforce call deadlines, keepalive and the connection's lifetime.

        Returns:
            The next deadline, or ``None`` if the connection must be checked in every round.
        """
        try:
            self.grpc.check_timeouts(now, self._is_reading_enabled)
        except Exception:
            self._abort_after_handler_error(
                "handler failed when its deadline expired; closing the connection"
            )
            return None
        if self.grpc.response_buffers.has_waiters:
            self._schedule_postponed_reads()  # the client may have cancelled calls with unread responses
        draining = self._drain_started_at is not None and not self.grpc.http2.draining
        drain_seconds = 0.0 if self._drain_started_at is None else now - self._drain_started_at
        if draining and drain_seconds > DRAIN_PING_TIMEOUT_SECONDS:
            self.grpc.finish_draining()
        if not self._is_reading_enabled and not self._is_write_blocked:
            self._keepalive_tracker.last_activity_at = now  # the silence is ours: reading is paused
        action = self._keepalive_tracker.check(now, bool(self.grpc.http2.streams))
        if action is KeepaliveAction.PING:
            self.grpc.ping()
        elif action is KeepaliveAction.DRAIN:
            self.drain()
        elif action is KeepaliveAction.ABORT:
            self.transport.abortConnection()
        # An active connection would be woken again at once.
        is_active = now - self._keepalive_tracker.last_activity_at < CHECK_INTERVAL_SECONDS
        if is_active or draining or not self._is_reading_enabled or self.grpc.has_pending_io:
            return None
        return min(self.grpc.deadline, self._keepalive_tracker.next_deadline)

    def _on_output_pending(self) -> None:
        if self.next_timeout_check_round is not None:
            self._port_factory.wake(self)
        self._turn_scheduler.write(self)

    def flush(self) -> bool:
        """Write the pending output; return whether all of it was sent."""
        sent = False
        out = self.grpc.take_output()
        if self._is_write_blocked:
            length = sum(map(len, out))
            self._queued_output_chunks += out
            self._queued_output_bytes += length
            self.grpc.response_buffers.transport_buffered_bytes += length
            self.grpc.traffic.sent_bytes += length
            if self._queued_output_bytes > QUEUED_OUTPUT_BYTES_MAX:
                self._pause_reading()
                self.grpc.pause_output()
        elif out:
            data = b"".join(out)
            self.grpc.traffic.sent_bytes += len(data)
            sent = self._selected_write_method(data)
            if not self._is_reading_enabled:
                self._resume_reading()
            if self.grpc.http2.ready and not self._is_write_blocked:
                self._resume_stream_output()
        elif not self._is_reading_enabled:
            # Postponing calls lowers the load without output, and they wait for the client's window updates.
            self._resume_reading()
        if self.grpc.response_buffers.has_waiters:
            self._schedule_postponed_reads()
        if self.grpc.http2.closed or (self.grpc.http2.draining and not self.grpc.http2.streams):
            self._close_after_flush()
        return sent

    def _schedule_postponed_reads(self) -> None:
        """Schedule postponed reads; running them now could interleave with applying entries."""
        if not self._has_scheduled_postponed_reads:
            self._has_scheduled_postponed_reads = True
            self._port_factory.clock.callLater(0, self._resume_postponed_reads)

    def _resume_postponed_reads(self) -> None:
        self._has_scheduled_postponed_reads = False
        self.grpc.resume()

    def _close_after_flush(self) -> None:
        """Close the connection after the queued output is sent."""
        if not self._is_closing:
            self._is_closing = True
            if self.grpc.http2.connection_error is not None:
                self._port_factory.complain_of(self.grpc.peer, str(self.grpc.http2.connection_error))
            self.transport.write(b"".join(self._queued_output_chunks))
            self._queued_output_chunks.clear()
            self.transport.unregisterProducer()
            self.transport.loseConnection()

    def _write_to_socket(self, data: bytes) -> bool:
        held = write_now(self.transport, data)
        if held:
            self._is_write_blocked = True
            self.grpc.response_buffers.transport_buffered_bytes = held
        return not held

    def _write_to_tls_transport(self, data: bytes) -> bool:
        sent: bool = self.transport.write_now(data)
        if self._is_write_blocked:
            self.grpc.response_buffers.transport_buffered_bytes = len(data)  # or a little less
        return sent

    def _write_to_transport_buffer(self, data: bytes) -> bool:
        self.transport.write(data)
        if self._is_write_blocked:
            self.grpc.response_buffers.transport_buffered_bytes = len(data)  # or a little less
        return False  # sent in the next reactor iteration

    def pauseProducing(self) -> None:
        self._is_write_blocked = True

    def resumeProducing(self) -> None:
        self._is_write_blocked = False
        self._keepalive_tracker.last_activity_at = self._clock.seconds()  # the client took what was sent
        self.grpc.response_buffers.transport_buffered_bytes = 0
        waiting, self._queued_output_chunks, self._queued_output_bytes = self._queued_output_chunks, [], 0
        if waiting:
            self._selected_write_method(b"".join(waiting))
        if self._resume_stream_output() and not self._is_reading_enabled:
            self._resume_reading()

    def _resume_stream_output(self) -> bool:
        """Resume streams that were waiting for the transport; return false if a handler failed."""
        try:
            self.grpc.resume_output()
        except Exception:
            self._abort_after_handler_error("handler failed when its stream resumed; closing the connection")
            return False
        return True

    def stopProducing(self) -> None:
        """Do nothing: the transport is closing, and ``connectionLost`` follows."""

    def _pause_reading(self) -> None:
        if self._is_reading_enabled and not self._is_closing:
            self._is_reading_enabled = False
            self.transport.pauseProducing()

    def _resume_reading(self) -> None:
        if (
            self._queued_output_bytes <= QUEUED_OUTPUT_BYTES_MAX
            and not self._is_closing
            and self._input_turn is None
            and self.grpc.pending_unary_call_count <= CALLS_IN_FLIGHT_MAX
        ):
            self._is_reading_enabled = True
            self.transport.resumeProducing()

    def drain(self) -> None:
        """Send GOAWAY, and close the connection when the calls in flight have finished."""
        if self._drain_started_at is None:
            self._drain_started_at = self._clock.seconds()
            self.grpc.drain()


def _discard_output(data: bytes) -> bool:
    """Discard data written to a closed connection."""
    return False
