"""
Shortens a starting member's first election timeout to two ticks, like etcd's ``adjustTicks``.

This requires two connected peers: with fewer, the member cannot distinguish a missing leader from its own
isolation.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IDelayedCall, IReactorTime

LOOK_SECONDS = 0.05
"""Interval between checks for connected peers."""
LOOK_SECONDS_MAX = 5.0
"""Time after which the checks for connected peers stop."""


class TickAdvance:
    """Shortens the first election timeout once two peers are connected, unless a leader is already known."""

    def __init__(
        self,
        clock: IReactorTime,
        heard: Callable[[], int],
        led: Callable[[], bool],
        hasten: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._heard = heard
        self._led = led
        self._hasten = hasten
        self._until = 0.0
        self._timer: IDelayedCall | None = None

    def start(self) -> None:
        """Start polling for connected peers."""
        self._until = self._clock.seconds() + LOOK_SECONDS_MAX
        self._timer = self._clock.callLater(LOOK_SECONDS, self._poll)

    def stop(self) -> None:
        """Stop polling for connected peers."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _poll(self) -> None:
        self._timer = None
        if self._led() or self._clock.seconds() > self._until:
            return
        if self._heard() > 1:
            self._hasten()
        else:
            self._timer = self._clock.callLater(LOOK_SECONDS, self._poll)
