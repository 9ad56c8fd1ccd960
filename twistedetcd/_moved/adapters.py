"""
Released parameters, classes and methods that a plain alias cannot restore.

Each function receives a module that has just been loaded, and adds to it.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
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
    "protocols.http2.keepalive": _adapt_keepalive,
    "protocols.turn": _adapt_turn,
    "testing.clock": _adapt_clock,
    "testing.packets": lambda module: _accept_former_field(module.Packet, "part", "chunk_number"),
    "testing.simulation.calls": _adapt_simulated_calls,
}
