"""
Recognizes a peer whose URL leads through an HTTP reverse proxy.

The proxy refuses the native handshake, and the peer refuses etcd's protocol because both members speak the
native one.  So the two alternate between the protocols, and never connect.

If only one of them is behind a proxy, it dials the other, and both use those connections.  That works until
it needs a snapshot, for which the sender must dial it.
"""

from collections.abc import Callable
from typing import NamedTuple

UNREACHED_SECONDS_MIN = 30.0
"""After an ordinary swap, a native connection follows the first offer within a second or two."""
OFFER_GAP_SECONDS_MAX = 10.0
"""A proxied peer repeats its offer about every second. One that does not has stopped or been replaced."""


class _Offers(NamedTuple):
    first_at: float
    last_at: float


class NativeProtocolOffers:
    """Tracks the peers that offer the native protocol while their URL replies with HTTP."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._offers_by_member: dict[int, _Offers] = {}

    def record(self, member: int) -> None:
        """Record an HTTP response from a peer that offers the native protocol, in it or by using it."""
        now, offers = self._now(), self._offers_by_member.get(member)
        first_at = offers.first_at if offers is not None and self._are_recent(offers) else now
        self._offers_by_member[member] = _Offers(first_at, now)

    def forget(self, member: int) -> None:
        """Forget a peer that was dialed successfully, or has been removed."""
        self._offers_by_member.pop(member, None)

    def proxied_peer_ids(self) -> list[int]:
        """Return the peers that have kept offering the native protocol in vain."""
        return sorted(
            member
            for member, offers in self._offers_by_member.items()
            if self._are_recent(offers) and offers.last_at - offers.first_at >= UNREACHED_SECONDS_MIN
        )

    def _are_recent(self, offers: _Offers) -> bool:
        return self._now() - offers.last_at <= OFFER_GAP_SECONDS_MAX
