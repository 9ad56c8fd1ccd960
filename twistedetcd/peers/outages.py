"""Logs that a peer is unreachable, in the same way for both protocols."""

import os
from errno import ECONNRESET

from twisted.internet.error import ConnectError, ConnectionDone, ConnectionLost, ConnectionRefusedError

from twistedetcd.util.log_events import routine
from twistedetcd.util.logger import Logger

NO_DATA_REASON = "the member at this URL has no usable data, and is waiting to join the cluster"
_NOT_RUNNING_REASONS = tuple(
    str(reason).removesuffix(".")
    for reason in (
        ConnectionRefusedError(),
        ConnectError(ECONNRESET, os.strerror(ECONNRESET)),
        ConnectionLost(),
        ConnectionDone(),
        NO_DATA_REASON,
    )
)
"""What the reason contains if a peer has not started yet, or has just stopped."""


def log_unreachable_peer(log: Logger, member: int, url: str, reason: str) -> None:
    """
    Log why a peer cannot be reached.

    Members never start or stop at the same moment, so a peer that is not running is routine.  If that lasts,
    the member warns that it is not ready, has no leader, or has lost its fault tolerance.
    """
    warn = routine(log.warn) if any(text in reason for text in _NOT_RUNNING_REASONS) else log.warn
    warn("cannot reach member {peer} at {url}: {reason}", peer=f"{member:x}", url=url, reason=reason)
