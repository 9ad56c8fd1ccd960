"""Per-user rate limiting."""

from __future__ import annotations

from collections.abc import Callable

from zope.interface import implementer

from twistedetcd.api.calls import NULL_RECEIVER, fail_with_etcd_error
from twistedetcd.api.security.identity import Identity
from twistedetcd.errors import EtcdError, TooManyOfUserError
from twistedetcd.interfaces import ICallLink
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall

EXEMPT_METHOD_PREFIXES = (
    "/etcdserverpb.Lease/",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Maintenance/Alarm",
)
"""Exempt methods: they keep leases alive or recover from a full database."""


@implementer(ICallLink)
class UserLimits:
    """
    An interceptor that limits each user's request rate. Anonymous callers share one limit.

    The burst size is ``per_second``. Opening a stream counts as one request.
    """

    def __init__(self, per_second: int, identity: Identity, now: Callable[[], float]) -> None:
        self._requests_per_second = per_second
        self._caller_identifier = identity
        self._monotonic_now = now
        self._token_buckets_by_user: dict[str, tuple[float, float]] = {}
        """The leaky bucket of each user: its last update time and level."""

    def around(self, path: str, served: Method) -> Method:
        """Wrap a gRPC method with the per-user rate limit, unless the method is exempt."""
        if path.startswith(EXEMPT_METHOD_PREFIXES):
            return served

        def unary(call: ServerCall, raw: bytes) -> None:
            if self._try_take_rate_token(call):
                served.unary(call, raw)  # type: ignore[misc]
            else:
                fail_with_etcd_error(call, TooManyOfUserError())

        def stream(call: ServerCall) -> Receiver:
            if self._try_take_rate_token(call):
                return served.stream(call)  # type: ignore[misc]
            fail_with_etcd_error(call, TooManyOfUserError())
            return NULL_RECEIVER

        return Method(unary=unary) if served.unary is not None else Method(stream=stream)

    def _try_take_rate_token(self, call: ServerCall) -> bool:
        try:
            name = self._caller_identifier.caller(call).name
        except EtcdError:
            name = ""  # the handler rejects the invalid token
        now = self._monotonic_now()
        updated_at, level = self._token_buckets_by_user.get(name, (now, 0.0))
        level = max(0.0, level - (now - updated_at) * self._requests_per_second)
        allowed = level + 1 <= self._requests_per_second
        self._token_buckets_by_user[name] = (now, level + allowed)
        if len(self._token_buckets_by_user) > 10_000:
            self._token_buckets_by_user = {
                user: bucket for user, bucket in self._token_buckets_by_user.items() if now - bucket[0] < 1
            }
        return allowed
