"""
Per-connection rate limits against HTTP/2 flood attacks.

A peer that exhausts a `FloodRateLimit` is disconnected with ENHANCE_YOUR_CALM (RFC 9113, 10.5).  The burst
sizes are far above normal client behaviour, and far below a harmful load.
"""

from typing import NamedTuple

from twistedetcd.protocols.http2.framing import STREAMS_MAX, ConnectionFaultError, ErrorCode


class FloodRateLimit(NamedTuple):
    """
    The parameters of a token bucket.

    Attributes:
        event_description: The limited activity, as named in the GOAWAY frame.
        burst: The bucket's capacity.
        per_second: The refill rate.
    """

    event_description: str
    burst: int
    per_second: float


# Limits the rapid reset attack, CVE-2023-44487.  A client may cancel all its requests at once when a deadline
# passes, hence the large burst.
STREAM_RESET_LIMIT = FloodRateLimit("streams reset before their response", 10_000, 1000)
# Flow control holds back a request's body, but not its headers.  So each call that times out while it waits
# in its client arrives as such a reset, which has started no work.
BODILESS_RESET_LIMIT = FloodRateLimit("streams reset before their body", STREAMS_MAX, 20_000)
STREAM_ERROR_LIMIT = FloodRateLimit("stream errors", 1000, 100)  # includes provoked resets, CVE-2025-8671
# Such streams are normal until the client sees our SETTINGS.
REFUSED_STREAM_LIMIT = FloodRateLimit("streams above the limit", 10_000, 1000)
SETTINGS_FRAME_LIMIT = FloodRateLimit("SETTINGS frames", 100, 1)  # CVE-2019-9515
EMPTY_DATA_FRAME_LIMIT = FloodRateLimit("empty DATA frames", 1000, 100)  # CVE-2019-9518
PRIORITY_FRAME_LIMIT = FloodRateLimit("PRIORITY frames", 1000, 100)  # CVE-2019-9513
NO_OP_FRAME_LIMIT = FloodRateLimit("no-op frames", 1000, 100)  # unknown types, GOAWAY, unsolicited ACKs
TINY_UPDATE_LIMIT = FloodRateLimit("tiny window updates", 1000, 100)  # data dribble, CVE-2019-9511

OVERSIZED_HEADERS_TOKEN_COST = 10
"""Tokens taken from `STREAM_ERROR_LIMIT` for an oversized header list, which must be decoded anyway."""
TINY_WINDOW_INCREMENT_BYTES = 64
"""A smaller WINDOW_UPDATE counts against `TINY_UPDATE_LIMIT` if data is waiting for that window."""
SENT_BYTES_PER_EXEMPT_UPDATE = 1024
"""One tiny update is exempt from the limit for each this many body bytes sent."""
WINDOW_UPDATE_ALLOWANCE = 10_000
"""The burst of `WINDOW_UPDATE_LIMIT`."""
WINDOW_UPDATE_LIMIT = FloodRateLimit("WINDOW_UPDATE frames", WINDOW_UPDATE_ALLOWANCE, 1000)
"""
For the updates that nothing sent explains, such as those of cancelled calls.

One update is exempt for every two body bytes sent, and two for each header block: grpcio opens the window for
each call's response, even if that then is an error, which has no body.
"""


class TokenBuckets:
    """The token buckets of one connection, created on first use."""

    __slots__ = ("_buckets_by_limit_name",)

    def __init__(self) -> None:
        self._buckets_by_limit_name: dict[str, tuple[float, float]] = {}  # tokens, and when they were counted

    def spend_tokens(self, limit: FloodRateLimit, now: float, cost: int = 1) -> None:
        """
        Take tokens out of a bucket.

        Raises:
            ConnectionFaultError: The bucket has too few tokens.
        """
        tokens, at = self._buckets_by_limit_name.get(limit.event_description, (limit.burst, now))
        tokens = min(limit.burst, tokens + (now - at) * limit.per_second) - cost
        if tokens < 0:
            raise ConnectionFaultError(ErrorCode.ENHANCE_YOUR_CALM, f"too many {limit.event_description}")
        self._buckets_by_limit_name[limit.event_description] = tokens, now
