"""The client's methods for key history, reverting, space usage and client load."""

from collections.abc import Callable

from twisted.internet.defer import Deferred

from twistedetcd.client.admin import AdminClient
from twistedetcd.client.inspection.dump import Dump, DumpError, parse_dump
from twistedetcd.client.inspection.history import (
    Change,
    ChangeFilter,
    Diff,
    Difference,
    KeyHistory,
    Moment,
    call_inspect_service,
)
from twistedetcd.client.inspection.revert import (
    RevertOptions,
    RevertPlan,
    RevertResult,
    apply_revert_plan,
    build_revert_plan,
    build_undo_plan,
)
from twistedetcd.client.txn import as_bytes
from twistedetcd.pb.inspect_pb2 import TopRequest, TopResponse, UsageRequest, UsageResponse

__all__ = [
    "Change",
    "Diff",
    "Difference",
    "Dump",
    "DumpError",
    "InspectionClient",
    "Moment",
    "RevertPlan",
    "RevertResult",
    "parse_dump",
]

USAGE_TIMEOUT_SECONDS = 300.0


class InspectionClient(AdminClient):
    """
    The methods of `EtcdClient` for key history, reverting, space usage and client load.

    Go etcd servers do not support timestamps, `usage` or `top`.
    """

    def history(
        self,
        key: str | bytes,
        end: str | bytes | None = None,
        *,
        since: Moment | None = None,
        to: Moment | None = None,
        limit: int = 0,
        deletes: bool = False,
        keys_only: bool = False,
    ) -> Deferred[list[Change]]:
        """
        Return the retained changes of a key, or of the range [``key``, ``end``), oldest first.

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            since: The first revision to list, or the age or time after which to list changes.
            to: The last revision to list, or an age or time; the current revision by default.
            limit: Return only this many of the oldest changes; 0 for all.
            deletes: Return only deletions.
            keys_only: Return ``b""`` as the value of each put.

        Raises:
            CompactedError: ``since`` or ``to`` was compacted.
            UnknownTimeError: The member does not know which revision was current at that time.
        """
        wanted = ChangeFilter(since, to, limit, deletes, keys_only)
        return Deferred.fromCoroutine(KeyHistory(self, key, end).changes(wanted))

    def dump(
        self,
        key: str | bytes,
        end: str | bytes | None = None,
        *,
        write: Callable[[bytes], object],
        at: Moment | None = None,
        match: str | bytes | None = None,
    ) -> Deferred[int]:
        """
        Stream the keys at one revision as JSON Lines, which `parse_dump` reads, and return that revision.

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            write: Called in the reactor's thread with each piece, such as the ``write`` of a binary file.
            at: The state to dump: a revision, an age or a time; the current one by default.
            match: Dump only keys that match this shell pattern, in which ``*`` also matches ``/``.

        Raises:
            CompactedError: The state was compacted, possibly during the dump, which then has no end record.
            UnknownTimeError: The member does not know which revision was current at that time.
        """
        return Deferred.fromCoroutine(KeyHistory(self, key, end, match).dump(at, write))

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
        self,
        key: str | bytes,
        end: str | bytes | None = None,
        *,
        to: Moment | Dump,
        unchanged_since: int = 0,
        include_leased: bool = False,
        keep_extra: bool = False,
        match: str | bytes | None = None,
        one_per_revision: bool = False,
    ) -> Deferred[RevertPlan]:
        """
        Find the writes that would restore an earlier state.  Nothing changes until `revert` gets the plan.

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            to: The state to restore: a revision, an age as a ``timedelta``, a ``datetime``, or a `Dump`
                from `parse_dump`.  Keys outside a dump's pattern are left alone.
            unchanged_since: Treat keys that changed after this revision as conflicts.  To resume an
                interrupted revert, pass its plan's ``to`` and ``unchanged_since``.
            include_leased: Also write keys that have a lease now.  This can give a lock two holders.
            keep_extra: Delete nothing.
            match: Write only keys that match this shell pattern, in which ``*`` also matches ``/``.
            one_per_revision: Give each write its own transaction, as Kubernetes' watchers need.

        Raises:
            DumpError: The dump does not cover the range.
            CompactedError: The state was compacted.  The message names the oldest available revision.
            UnknownTimeError: The member does not know which revision was current at that time.
        """
        options = RevertOptions(unchanged_since, include_leased, keep_extra, one_per_revision)
        return Deferred.fromCoroutine(build_revert_plan(KeyHistory(self, key, end, match), to, options))

    def plan_undo(
        self,
        revision: int,
        key: str | bytes | None = None,
        end: str | bytes | None = None,
        *,
        include_leased: bool = False,
        match: str | bytes | None = None,
        one_per_revision: bool = False,
    ) -> Deferred[RevertPlan]:
        """
        Find the writes that would reverse one revision.  Nothing changes until `revert` gets the plan.

        Args:
            revision: The revision to reverse.  Its keys that have changed since are conflicts.
            key: Reverse only the change to this key, or to the range that starts here.  Without it, the user
                must be allowed to read all keys.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            include_leased: Also write keys that have a lease now.  This can give a lock two holders.
            match: Write only keys that match this shell pattern, in which ``*`` also matches ``/``.
            one_per_revision: Give each write its own transaction, as Kubernetes' watchers need.

        Raises:
            CompactedError: The state before the revision was compacted.
        """
        history = (
            KeyHistory(self, b"", end or b"", match) if key is None else KeyHistory(self, key, end, match)
        )
        options = RevertOptions(include_leased=include_leased, one_per_revision=one_per_revision)
        return Deferred.fromCoroutine(build_undo_plan(history, revision, options))

    def revert(
        self, plan: RevertPlan, progress: Callable[[int], object] | None = None, *, check: bool = True
    ) -> Deferred[RevertResult]:
        """
        Execute a plan from `plan_revert` or `plan_undo`.

        Keys that were modified since, whose lease has expired, or that the server refuses do not stop the
        rest.  Check the result's ``conflicts``, ``expired`` and ``leased``.

        Args:
            plan: The writes to make.  More than 128, or more than 1 MB, need several transactions.
            progress: Called in the reactor's thread with the number of planned writes handled so far.
            check: If false, keys that the server refuses raise no error, and go to the result's ``failed``.

        Raises:
            EtcdError: The server refused a key, such as with `RequestTooLargeError`, and the others were
                written.  Errors that concern the whole cluster stop the revert at once.  Pass their
                ``remaining_plan`` to this method later: after `NoSpaceError`, making space compacts the
                history, so that plan may hold the only copy of the unwritten values.
        """
        return Deferred.fromCoroutine(apply_revert_plan(self, plan, progress, check))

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
