"""Classification of errors as definite (the request had no effect) or indeterminate."""

from twistedetcd import errors
from twistedetcd.errors import Code, EtcdError
from twistedetcd.testing.checks.history import Refused, Unknown

_NO_EFFECT_ERROR_TYPES: tuple[type[EtcdError], ...] = (
    # Rejected by the receiving member before being proposed.
    errors.EmptyKeyError,
    errors.ValueProvidedError,
    errors.LeaseProvidedError,
    errors.TooManyOpsError,
    errors.DuplicateKeyError,
    errors.InvalidSortOptionError,
    errors.RequestTooLargeError,
    errors.TooManyRequestsError,
    errors.LeaseTTLTooLargeError,
    errors.InvalidClientAPIVersionError,
    # Rejected deterministically at apply time.
    errors.KeyNotFoundError,
    errors.CompactedError,
    errors.FutureRevisionError,
    errors.LeaseNotFoundError,
    errors.LeaseExistError,
)

# Deliberately absent: "database space exceeded", which etcd also returns after applying the write; and "no
# leader", "leader changed", "request timed out" and "server stopped", where the proposal may be in flight.
NO_EFFECT_ERROR_MESSAGES = frozenset(
    [
        *(error.message for error in _NO_EFFECT_ERROR_TYPES),
        "etcdserver: permission denied",
        "etcdserver: user name is empty",
        "etcdserver: invalid auth token",
        "etcdserver: revision of auth store is old",
        "etcdserver: rpc not supported for learner",
        "etcdserver: not capable",
        "etcdserver: corrupt cluster",
    ]
)
"""Error messages that guarantee that the request had no effect."""


def outcome(code: Code, text: str) -> Refused | Unknown:
    """
    Return `Refused` for an error that guarantees the request had no effect, and `Unknown` otherwise.

    Args:
        code: The gRPC status.
        text: The exact error message.
    """
    definite = text in NO_EFFECT_ERROR_MESSAGES or code is Code.UNIMPLEMENTED
    return Refused(code, text) if definite else Unknown(f"{code.name} {text}")
