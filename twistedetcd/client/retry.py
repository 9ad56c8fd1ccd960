"""
The client's retry policy: which failed RPCs may be sent again.

A read is always safe to retry.  A write is retried only if it was certainly not applied, since it could
otherwise be applied twice.  `NOT_EXECUTED_ERROR_ACTIONS` lists the errors that prove this, based on where
etcd's server/etcdserver returns them.  An error that can follow partial execution must never be listed.

etcd's Go client differs in three ways: it retries lease revocations like reads, it does not retry a write
rejected with "no leader", and it does not retry after "too many requests".
"""

from enum import Enum
from typing import Any

from twistedetcd.errors import (
    AuthOldRevisionError,
    Code,
    EtcdError,
    InvalidAuthTokenError,
    NoLeaderError,
    NotSupportedForLearnerError,
    TooManyRequestsError,
    UserEmptyError,
)
from twistedetcd.errors import UnansweredError as UnansweredError
from twistedetcd.errors import UnsentError as UnsentError
from twistedetcd.pb.rpcs import RPCS

UNKNOWN_OUTCOME_SUFFIX = "; the outcome of the request is not known"
"""Ends the message of a connection's `UnansweredError`."""


class RetryAction(Enum):
    """The action to take after an RPC fails."""

    FAIL = "report the error to the caller"
    RETRY_WITH_BACKOFF = "retry, backing off once all endpoints have been tried"
    TRY_OTHER_ENDPOINT = "retry on a different endpoint"
    LOG_IN = "authenticate and retry"


NOT_EXECUTED_ERROR_ACTIONS: dict[type[EtcdError], RetryAction] = {
    NotSupportedForLearnerError: RetryAction.TRY_OTHER_ENDPOINT,
    NoLeaderError: RetryAction.RETRY_WITH_BACKOFF,
    TooManyRequestsError: RetryAction.RETRY_WITH_BACKOFF,
    InvalidAuthTokenError: RetryAction.LOG_IN,
    AuthOldRevisionError: RetryAction.LOG_IN,
    UserEmptyError: RetryAction.LOG_IN,
}
"""Errors that a member returns before executing anything.  Keyed by class, as some have the code UNKNOWN."""

_NON_ATOMIC_RPC_PATH_PREFIXES = ("/v3lockpb.", "/v3electionpb.", "/etcdserverpb.Cluster/MemberPromote")
"""Multi-step RPC methods, which may have been partly executed when they return an error."""


def is_read_only_rpc(path: str, request: Any) -> bool:
    """Return whether an RPC has no significant side effects, and so is always safe to retry."""
    return path in RPCS and RPCS[path].may_repeat(request)


def choose_retry_action(error: EtcdError, path: str, is_read_only: bool, has_password: bool) -> RetryAction:
    """
    Decide whether and how to retry a failed RPC.

    Args:
        error: The error that the RPC failed with.
        path: The gRPC method path.
        is_read_only: Whether the RPC is free of side effects; see `is_read_only_rpc`.
        has_password: Whether the client can log in.  If not, it may be using a client certificate.
    """
    if isinstance(error, UnsentError):
        return RetryAction.RETRY_WITH_BACKOFF
    action = NOT_EXECUTED_ERROR_ACTIONS.get(type(error))
    if action is None:
        return (
            RetryAction.RETRY_WITH_BACKOFF
            if is_read_only and error.code is Code.UNAVAILABLE
            else RetryAction.FAIL
        )
    if not is_read_only and path.startswith(_NON_ATOMIC_RPC_PATH_PREFIXES):
        return RetryAction.FAIL
    if action is RetryAction.LOG_IN and not has_password:
        # With certificate authentication, a plain retry picks up the new auth revision.
        return RetryAction.RETRY_WITH_BACKOFF if isinstance(error, AuthOldRevisionError) else RetryAction.FAIL
    return action


def is_transient_error(error: EtcdError) -> bool:
    """Return whether an error is due to an outage or overload, so an idempotent step can be repeated."""
    return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED) or isinstance(error, TooManyRequestsError)
