"""
Simulated gRPC calls between clients and members, without HTTP/2.

Messages in either direction may be delayed or lost. A loss breaks the stream, so streams never have gaps.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from twistedetcd.api.calls import NonGRPCCall, parse_call_metadata
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import Receiver, Request
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.world import World

__all__ = ["ClientCall", "Header", "NetworkConditions", "OneWayRPCChannel", "ServerSideCall"]

Header = tuple[bytes, bytes]
CONNECTION_REFUSED = "connection refused"
"""The error of a call that never reached the member."""
CONNECTION_LOST = "connection lost"
"""The error text for a call whose member exited."""


@dataclass
class NetworkConditions:
    """
    The network conditions between a client and the members.

    Attributes:
        latency_seconds: Minimum and maximum one-way latency.
        drop: The probability of losing each message.
    """

    latency_seconds: tuple[float, float] = (0.0002, 0.003)
    drop: float = 0.0


class OneWayRPCChannel:
    """
    One direction of an RPC, which delivers messages in order until the first loss.

    Args:
        world: The simulated world.
        random: The source of message loss and delay.
        network_conditions: The network conditions.
    """

    def __init__(self, world: World, random: Random, network_conditions: NetworkConditions) -> None:
        self._clock = world.clock
        self._random = random
        self._network_conditions = network_conditions
        self._last_arrival_time = 0.0
        self.is_broken = False

    def transmit_with_delay(self, arrive: Callable[..., object], *arguments: Any) -> None:
        """Call ``arrive`` after a random network delay, unless the message is lost."""
        random, road = self._random, self._network_conditions
        if road.drop and random.random() < road.drop:
            self.is_broken = True
        if not self.is_broken:
            min_latency, max_latency = road.latency_seconds
            now = self._clock.seconds()
            self._last_arrival_time = max(
                self._last_arrival_time, now + min_latency + (max_latency - min_latency) * random.random()
            )
            self._clock.callLater(self._last_arrival_time - now, arrive, *arguments)


class ClientCall:
    """
    The client side of a simulated RPC.

    Args:
        world: The simulated world.
        random: The source of message loss and delay.
        road: The network conditions.
        on_response_message: Called with each message that comes back.
        on_final_status: Called once with the final status code and message.
        headers: Metadata that goes with every call of the client.

    Attributes:
        is_reading: While false, flow control holds the member's handler back, until `resume_reading`.
        connection: What the member sees as the call's connection. By default all calls share one.
    """

    def __init__(
        self,
        world: World,
        random: Random,
        road: NetworkConditions,
        on_response_message: Callable[[bytes], object],
        on_final_status: Callable[[Code, str], object],
        headers: tuple[Header, ...] = (),
    ) -> None:
        self._channel_to_member, self._channel_to_client = (
            OneWayRPCChannel(world, random, road),
            OneWayRPCChannel(world, random, road),
        )
        self._on_response_message = on_response_message
        self._on_final_status = on_final_status
        self._request_headers = headers
        self._server_side_call: ServerSideCall | None = None
        self.has_ended = False
        self.is_reading = True
        self.connection = NonGRPCCall.connection

    @property
    def process(self) -> MemberProcess | None:
        """The member process that received the call, or ``None``."""
        return None if self._server_side_call is None else self._server_side_call.process

    def begin(self, machine: Machine, path: str, message: bytes | None, *headers: Header) -> None:
        """
        Start the call; it fails with UNAVAILABLE if the member is not serving.

        Args:
            machine: The target machine.
            path: The gRPC method path.
            message: The one message of a unary call; ``None`` for a stream.
            headers: Metadata.
        """
        self._channel_to_member.transmit_with_delay(
            self._on_arrival_at_member, machine, path.encode(), message, headers + self._request_headers
        )

    def _on_arrival_at_member(
        self, machine: Machine, path: bytes, message: bytes | None, headers: tuple[Header, ...]
    ) -> None:
        process = machine.process
        if process is None or not process.is_serving:
            self._channel_to_client.transmit_with_delay(self.end, Code.UNAVAILABLE, CONNECTION_REFUSED)
            return
        self._server_side_call = ServerSideCall(process, self, self._channel_to_client, headers)
        process.connected_clients[self._server_side_call] = None
        process.clock.soon(self._server_side_call.begin, path, message)

    def send(self, message: bytes) -> None:
        """Send a message on a stream."""
        self._channel_to_member.transmit_with_delay(self._send_event_to_member, "message_received", message)

    def send_batch(self, messages: Sequence[bytes]) -> None:
        """Send messages on a stream that the member reads in one reactor turn."""
        self._channel_to_member.transmit_with_delay(self._send_event_to_member, "messages_received", messages)

    def half_close(self) -> None:
        """Close the client's sending side of the stream."""
        self._channel_to_member.transmit_with_delay(self._send_event_to_member, "half_closed")

    def resume_reading(self) -> None:
        """Let a handler continue that waits because `is_reading` was false."""
        self.is_reading = True
        self._channel_to_member.transmit_with_delay(self._send_event_to_member, "writable")

    def cancel(self) -> None:
        """Cancel the call. The notification to the member may be lost."""
        if not self.has_ended:
            self.has_ended = True
            self._channel_to_member.transmit_with_delay(self._send_event_to_member, "cancelled")

    def _send_event_to_member(self, event: str, *arguments: Any) -> None:
        member = self._server_side_call
        if member is not None and not member.process.has_exited:
            member.process.clock.soon(member.handle_client_event, event, *arguments)

    def deliver_message(self, message: bytes) -> None:
        """Deliver a response message unless the call has ended."""
        if not self.has_ended:
            self._on_response_message(message)

    def end(self, code: Code, text: str) -> None:
        """Deliver the call's final status, at most once."""
        if not self.has_ended:
            self.has_ended = True
            self._on_final_status(code, text)


class ServerSideCall(NonGRPCCall):
    """
    The server side of a simulated RPC, which stands in for `twistedetcd.protocols.grpc.calls.Call`.

    Args:
        process: The member process.
        client: The client side of the call.
        to_client: The channel to the client.
        headers: Metadata.

    Attributes:
        done: Whether the call has finished.
        is_cancelled: Whether it finished because the member learned that the client had given up.
        queue: Always ``None``, because messages are delivered even to a client that has stopped reading.
        connection: A stub for the client's connection.
    """

    def __init__(
        self,
        process: MemberProcess,
        client: ClientCall,
        to_client: OneWayRPCChannel,
        headers: tuple[Header, ...],
    ) -> None:
        request = Request(None, None, b"identity", headers, None)
        self.request = request._replace(terms=parse_call_metadata(request))
        self.process = process
        self.connection = client.connection
        self.done = self.is_cancelled = False
        self.on_cancelled: Callable[[], None] | None = None
        self._client_call = client
        self._channel_to_client = to_client
        self._stream_receiver: Receiver | None = None

    def begin(self, path: bytes, message: bytes | None) -> None:
        """Dispatch the call to its method handler."""
        assert self.process.assembly is not None, "a serving member must be initialized"
        for callback in self.process.on_call:
            callback(self, path.decode(), message)
        method = self.process.assembly.methods[path]
        if method.unary is not None:
            assert message is not None, f"{path!r} is not a streaming method"
            method.unary(self, message)
            return
        assert method.stream is not None, f"{path!r} has no unary or stream handler"
        self._stream_receiver = method.stream(self)
        if message is not None and not self.done:
            self.handle_client_event("message_received", message)
            self.handle_client_event("half_closed")

    def handle_client_event(self, event: str, *arguments: Any) -> None:
        """Pass a client message, half-close or cancellation to the handler."""
        if self.done:
            return
        if event == "cancelled":
            self.is_cancelled = True
            self._mark_call_done()
            if self._stream_receiver is not None:
                self._stream_receiver.cancelled()
            elif self.on_cancelled is not None:
                self.on_cancelled()
        elif event == "messages_received":
            for message in arguments[0]:
                self.handle_client_event("message_received", message)
        elif self._stream_receiver is not None:
            getattr(self._stream_receiver, event)(*arguments)

    def member_exited(self) -> None:
        """Fail the call with UNAVAILABLE because the member exited. The notification may be lost."""
        self._channel_to_client.transmit_with_delay(self._client_call.end, Code.UNAVAILABLE, CONNECTION_LOST)

    def _mark_call_done(self) -> None:
        self.done = True
        self.process.connected_clients.pop(self, None)

    # The interface used by RPC handlers.

    def send(self, message: bytes) -> int:
        """Send a response message to the simulated client; return its size if the client is not reading."""
        if not (self.done or self.process.has_exited):
            self._channel_to_client.transmit_with_delay(self._client_call.deliver_message, message)
        return 0 if self._client_call.is_reading else len(message)

    def finish(self) -> None:
        self._send_final_status(Code.OK, "")

    def fail(self, code: Code, message: str) -> None:
        self._send_final_status(code, message)

    def _send_final_status(self, code: Code, text: str) -> None:
        if not (self.done or self.process.has_exited):
            self._mark_call_done()
            self._channel_to_client.transmit_with_delay(self._client_call.end, code, text)
