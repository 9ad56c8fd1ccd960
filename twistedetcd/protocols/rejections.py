"""
Counts and logs the clients that a port turns away before they make a call.

Such a client gets no gRPC status, so the counters of calls look healthy although it is never served.
A refusal for load is counted with the other limits instead; see ``CallCounters.record_refusal``.
"""

from enum import StrEnum, auto

from twisted.internet.interfaces import IAddress, IReactorTime

from twistedetcd.util.log_events import format_address, log_event
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger

ERROR_LENGTH_MAX = 200
"""An error may quote a request header, and the log's limiter keeps each error for ten minutes."""


class Rejection(StrEnum):
    """Why a client was turned away.  The values are metric labels."""

    HANDSHAKE = auto()
    """Either side ended the TLS handshake with an error, or the port has no TLS."""
    INTERRUPTED_HANDSHAKE = auto()
    """The client left a TLS handshake unfinished, which is how gRPC's C library rejects a certificate."""
    PROTOCOL = auto()
    """The client broke a rule or a limit of HTTP, or spoke a protocol that the port does not serve."""
    POLICY = auto()
    """The server's settings forbid the request's host, its origin or its certificate."""


def is_probe(first_input: bytes) -> bool:
    """Return whether a client has only tested the port.  ``echo > /dev/tcp/HOST/PORT`` sends a newline."""
    return not first_input.strip()


class RejectedClients:
    """
    The rejections of the ports that share this object.

    Args:
        clock: Times the suppression of repeated log lines.

    Attributes:
        counts: The number of rejections for each reason, including those that have not occurred.
    """

    _log = Logger()

    def __init__(self, clock: IReactorTime) -> None:
        self.counts = dict.fromkeys(Rejection, 0)
        self._log_limiter = LogLimiter(clock)

    def count(self, reason: Rejection) -> None:
        """Count a rejection that the caller logs."""
        self.counts[reason] += 1

    def record_connection(self, reason: Rejection, address: IAddress | None, error: str) -> None:
        """Count and log a connection that is closed."""
        self._record("closed connection on client endpoint", reason, address, error)

    def record_request(self, reason: Rejection, address: IAddress | None, error: str) -> None:
        """Count and log a request that is not served.  ``error`` quotes the client only after a colon."""
        self._record("rejected request on client endpoint", reason, address, error)

    def _record(self, message: str, reason: Rejection, address: IAddress | None, error: str) -> None:
        self.count(reason)
        error = error[:ERROR_LENGTH_MAX]
        # A client that varies its text would use up the lines of all other clients.
        cause = error.partition(":")[0]
        if self._log_limiter.should_log(getattr(address, "host", ""), cause):
            log_event(self._log.warn, message, remote_addr=format_address(address), error=error)
