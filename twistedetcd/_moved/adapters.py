"""
Released parameters, classes and methods that a plain alias cannot restore.

Each function receives a module that has just been loaded, and adds to it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from math import inf
from operator import attrgetter
from typing import Any, Protocol

from twistedetcd._moved.members import accept_former_parameters


def _accept_former_arguments(
    cls: Any, convert: Callable[[dict[str, Any]], object] | None = None, **former_names: str
) -> None:
    cls.__init__ = accept_former_parameters(cls.__init__, former_names, convert)


def _accept_former_field(named_tuple: Any, old: str, new: str) -> None:
    replace = named_tuple._replace

    def replace_fields(self: Any, /, **fields: Any) -> Any:
        if old in fields:
            fields[new] = fields.pop(old)
        return replace(self, **fields)

    named_tuple.__new__ = staticmethod(accept_former_parameters(named_tuple.__new__, {new: old}))
    named_tuple._replace = replace_fields


def _adapt_channel(module: Any) -> None:
    _accept_former_arguments(
        module.NetworkChannel,
        lambda given: module.ChannelDependencies(given["dial"], given["clock"], given["jitter"]),
        runtime="dial clock jitter",
    )


def _adapt_grpc_connection(module: Any) -> None:
    """Restore what ``Connection`` inherited while ``ResponseBuffers`` was its base class."""

    def can_send_large_response(self: Any, call: Any, length: int = module.SENT_MESSAGE_BYTES_MAX) -> Any:
        return self.response_buffers.admit_read(call, length)

    def has_space_for_response(self: Any, length: int, buffers: int = 1) -> Any:
        fits = self.unread_response_bytes() <= buffers * self.unread_bytes_max
        return fits or self.response_buffers.has_space(self.response_buffers.unary, length)

    def reserved_response_bytes(self: Any) -> Any:
        buffers = self.response_buffers
        return buffers.unary.used_bytes + buffers.streams.used_bytes - self.http2.queued_response_bytes

    def forward_method(name: str) -> Any:
        @wraps(getattr(module.ResponseBuffers, name))
        def method(self: Any, *arguments: Any, **keywords: Any) -> Any:
            return getattr(self.response_buffers, name)(*arguments, **keywords)

        return method

    def forward_attribute(name: str) -> property:
        return property(
            attrgetter(f"response_buffers.{name}"),
            lambda self, value: setattr(self.response_buffers, name, value),
        )

    cls = module.Connection
    for name in (
        "largest_backlog_bytes",
        "make_space_for_response",
        "stalled_streams",
        "unread_response_bytes",
    ):
        setattr(cls, name, forward_method(name))
    for name in ("resumed_read_bytes", "transport_buffered_bytes", "unread_bytes_max"):
        setattr(cls, name, forward_attribute(name))
    cls.can_send_large_response = can_send_large_response
    cls.has_space_for_response = has_space_for_response
    cls.is_overloaded = lambda self: self.response_buffers.bytes_above_ceiling() > 0
    cls.is_read_overtaken = cls.is_request_overtaken = False
    cls.postponed_read_calls = property(attrgetter("response_buffers.unary.waiting"))
    cls.reserved_response_bytes = property(reserved_response_bytes)
    cls.waiting_streams = property(attrgetter("response_buffers.streams.waiting"))


def _adapt_keepalive(module: Any) -> None:
    def pinged(self: Any, now: float, has_calls: bool, answered: bool) -> None:
        self.record_ping(now, has_calls, answered)

    module.PingStrikes.pinged = pinged


def _adapt_turn(module: Any) -> None:
    class Reader(Protocol):
        """The former type of the connections that ``Turn`` is given.  It no longer polls them."""

        def look(self) -> None:
            """Read what has arrived, without waiting."""

    module.Reader = Reader


def _adapt_clock(module: Any) -> None:
    def soon(self: Any, function: Callable[..., object], *arguments: Any) -> None:
        self.callLater(0, function, *arguments)

    def monotonic(self: Any) -> Any:
        return self._simulation_clock.seconds() * self._nominal_clock_rate

    def step(self: Any, seconds: float) -> None:
        self._offset_from_global_seconds += seconds
        self._reading_floor_seconds = -inf
        self._schedule_wakeup()

    module.Timers.soon = soon
    module.MachineClock.monotonic = monotonic
    module.MachineClock.set = step
    _accept_former_arguments(
        module.MachineClock,
        lambda given: given["offset"] + given["world"].seconds() * given["rate"],
        shown="offset",
    )


def _adapt_simulated_calls(module: Any) -> None:
    class NoCertificate:
        """A connection whose client presents no certificate."""

        common_name = None

    def told(self: Any, what: str, *arguments: Any) -> None:
        self.handle_client_event(what, *arguments)

    module.NoCertificate = NoCertificate
    module.ServerSideCall.told = told
    _accept_former_arguments(module.ServerSideCall, process="life", to_client="down")


ADAPTERS_BY_MODULE: dict[str, Callable[[Any], None]] = {
    "client.channel": _adapt_channel,
    "client.election": lambda module: _accept_former_arguments(module.Leadership, position="place"),
    "client.lock": lambda module: _accept_former_arguments(module.HeldLock, position="place"),
    "member_data.initial_cluster": lambda module: _accept_former_field(
        module.JoinInfo, "ourselves", "local_member"
    ),
    "protocols.grpc.server": _adapt_grpc_connection,
    "protocols.http2.keepalive": _adapt_keepalive,
    "protocols.turn": _adapt_turn,
    "testing.clock": _adapt_clock,
    "testing.packets": lambda module: _accept_former_field(module.Packet, "part", "chunk_number"),
    "testing.simulation.calls": _adapt_simulated_calls,
}
