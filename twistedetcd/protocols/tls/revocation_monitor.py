"""Closes the accepted connections whose certificates a new revocation list revokes."""

from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IReactorTime

from twistedetcd.protocols.tls.revocation import RevocationLists
from twistedetcd.util.timer import Timer

POLL_SECONDS = 1.0
"""How often to look for new lists. A poll costs one ``stat`` for each TLS file."""
CHECKS_PER_TURN_MAX = 100
"""Thousands of clients may share a certificate, and closing them all in one turn would delay heartbeats."""


class RevocationMonitor:
    """
    Checks each connection of a port once after each reload of the lists.

    A connection that is still in its handshake passes, because the handshake ends with the same check. The
    timer runs only while there are connections, so the monitor needs no stop.

    Args:
        get_lists: Returns the lists, as a new object after each reload.
        clock: The reactor.
    """

    def __init__(self, get_lists: Callable[[], RevocationLists], clock: IReactorTime) -> None:
        self._get_lists = get_lists
        self._lists: RevocationLists | None = None
        self._protocols: set[Any] = set()
        self._unchecked_protocols: set[Any] = set()
        self._poll_timer = Timer(clock)
        self._next_turn_timer = Timer(clock)

    def add(self, protocol: Any) -> None:
        """Monitor a `twistedetcd.protocols.tls.handshakes.TLSServerProtocol`."""
        self._protocols.add(protocol)
        if not self._poll_timer.is_pending:
            self._poll_timer.repeat(POLL_SECONDS, self._poll)

    def remove(self, protocol: Any) -> None:
        """Forget a connection that has closed."""
        self._protocols.discard(protocol)
        self._unchecked_protocols.discard(protocol)
        if not self._protocols:
            self._poll_timer.stop()
            self._next_turn_timer.stop()

    def _poll(self) -> None:
        lists = self._get_lists()
        if lists is not self._lists:
            self._lists = lists
            self._unchecked_protocols = set(self._protocols)
            self._check_batch(lists)

    def _check_batch(self, lists: RevocationLists) -> None:
        # Scheduled first, so that closing the last connection stops it.
        self._next_turn_timer.stop()
        if len(self._unchecked_protocols) > CHECKS_PER_TURN_MAX:
            self._next_turn_timer.start(0, self._check_batch, lists)
        for _ in range(CHECKS_PER_TURN_MAX):
            if not self._unchecked_protocols:
                return
            self._unchecked_protocols.pop().abort_if_revoked(lists)
