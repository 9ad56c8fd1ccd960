"""The client's methods for key history, reverting, space usage and client load."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred

from twistedetcd.client.admin import AdminClient
from twistedetcd.client.inspection.history import (
    Change,
    Diff,
    Difference,
    KeyHistory,
    Moment,
    call_inspect_service,
)
from twistedetcd.client.inspection.revert import (
    RevertPlan,
    RevertResult,
    apply_revert_plan,
    build_revert_plan,
)
from twistedetcd.client.txn import as_bytes
from twistedetcd.pb.inspect_pb2 import TopRequest, TopResponse, UsageRequest, UsageResponse

__all__ = ["Change", "Diff", "Difference", "InspectionClient", "Moment", "RevertPlan", "RevertResult"]

USAGE_TIMEOUT_SECONDS = 300.0


class InspectionClient(AdminClient):
    """
    The methods of `EtcdClient` for key history, reverting, space usage and client load.

    Go etcd servers do not support timestamps, `usage` or `top`.
    """

    def history(self, key: str | bytes, end: str | bytes | None = None) -> Deferred[list[Change]]:
        """Return the retained changes of a key, or of the range [``key``, ``end``), oldest first."""
        return Deferred.fromCoroutine(KeyHistory(self, key, end).changes())

    def diff(
        self, key: str | bytes, end: str | bytes | None = None, *, since: Moment, to: Moment | None = None
    ) -> Deferred[Diff]:
        """
        Compare two states of a key, or of the range [``key``, ``end``).

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            since: The first state: a revision, an age as a ``timedelta``, or a ``datetime``.
            to: The second state; the current one by default.

        Raises:
            CompactedError: A state was compacted.  The message names the oldest available revision.
            UnknownTimeError: The member does not know which revision was current at that time.
        """
        return Deferred.fromCoroutine(KeyHistory(self, key, end).diff(since, to))

    def plan_revert(
        self, key: str | bytes, end: str | bytes | None = None, *, to: Moment, unchanged_since: int = 0
    ) -> Deferred[RevertPlan]:
        """
        Find the writes that would restore an earlier state.  Nothing changes until `revert` gets the plan.

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            to: The state to restore: a revision, an age as a ``timedelta``, or a ``datetime``.
            unchanged_since: Treat keys that changed after this revision as conflicts.  To resume an
                interrupted revert, pass its plan's ``to`` and ``unchanged_since``.

        Raises:
            CompactedError: The state was compacted.  The message names the oldest available revision.
            UnknownTimeError: The member does not know which revision was current at that time.
        """
        return Deferred.fromCoroutine(build_revert_plan(KeyHistory(self, key, end), to, unchanged_since))

    def revert(
        self, plan: RevertPlan, progress: Callable[[int], object] | None = None
    ) -> Deferred[RevertResult]:
        """
        Execute a plan from `plan_revert`, skipping keys that were modified since or whose lease has expired.

        Args:
            plan: The writes to make.  More than 128, or more than 1 MB, need several transactions.
            progress: Called in the reactor's thread with the number of planned writes handled so far.
        """
        return Deferred.fromCoroutine(apply_revert_plan(self, plan, progress))

    def usage(
        self,
        prefix: str | bytes = b"",
        depth: int = 1,
        limit: int = 100,
        seconds: float = USAGE_TIMEOUT_SECONDS,
    ) -> Deferred[UsageResponse]:
        """
        Return the number of keys, live bytes and history bytes by prefix, largest first.

        Args:
            prefix: Count the keys under this prefix that the user may read.
            depth: The number of ``/``-separated levels to list; at most 16.
            limit: The number of rows; at most 1,000.  The response's ``total`` includes omitted rows.
            seconds: The timeout.  The member reads every retained record under the prefix.
        """
        request = UsageRequest(prefix=as_bytes(prefix, "a prefix"), depth=depth, limit=limit)
        return Deferred.fromCoroutine(call_inspect_service(self, "Usage", request, seconds))

    def top(self) -> Deferred[TopResponse]:
        """Sample all members for a second, and return the load by client address and user.  Needs root."""
        return Deferred.fromCoroutine(call_inspect_service(self, "Top", TopRequest()))
