"""Reads and compares past revisions of a key range. Only timestamps need a twistedetcd server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, NamedTuple, TypeAlias

from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.client.admin import AdminClient
from twistedetcd.client.txn import range_of
from twistedetcd.client.watch import WATCH_PATH as WATCH
from twistedetcd.errors import Code, CompactedError, EtcdError, UnknownTimeError, UnsupportedError
from twistedetcd.pb.inspect_pb2 import TimesRequest
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse

RANGE_PATH = "/etcdserverpb.KV/Range"
RANGE_PAGE_BYTES = 4 * 1024 * 1024
RANGE_PAGE_KEYS_MAX = 25_000
TIMESTAMP_LOOKUP_BATCH_SIZE = 5000
WATCH_POLL_INTERVAL_SECONDS = 0.02
ETCD_PROGRESS_POLL_SECONDS = 1.0
"""
How long a watch on Go etcd must be silent before a progress notification is requested.

Older etcd releases report progress even for a watch that is behind.
"""

Moment: TypeAlias = int | timedelta | datetime
"""A revision, an age by the member's clock, or a time.  A naive ``datetime`` is local time."""


class Change(NamedTuple):
    """A write to a key.  ``value`` is ``None`` for a deletion, and ``time`` is ``None`` if it is unknown."""

    revision: int
    time: datetime | None
    key: bytes
    value: bytes | None
    lease: int


class Difference(NamedTuple):
    """
    A key whose value or lease differs between two revisions.

    ``before`` or ``after`` is `None` if the key does not exist at that revision.
    """

    key: bytes
    before: KeyValue | None
    after: KeyValue | None

    @property
    def kind(self) -> Literal["added", "changed", "deleted"]:
        """Whether the key was added, changed or deleted between the two revisions."""
        return "added" if self.before is None else "deleted" if self.after is None else "changed"


class Diff(NamedTuple):
    """The differences between the revisions ``since`` and ``to``, in key order."""

    since: int
    to: int
    differences: list[Difference]


async def call_inspect_service(
    client: AdminClient, method: str, request: Any, seconds: float | None = None
) -> Any:
    """Call a method of the Inspect service; raise `UnsupportedError` if the server lacks it."""
    try:
        return await client.call(f"/twistedetcdpb.Inspect/{method}", request, seconds)
    except EtcdError as error:
        if error.code is not Code.UNIMPLEMENTED:
            raise
        raise UnsupportedError(
            "revision times, space usage and client load need the twistedetcdpb.Inspect service, "
            "which etcd and earlier twistedetcd releases do not have; list only endpoints that have it"
        ) from error


class KeyHistory:
    """The retained history of a key, or of the range [``key``, ``end``)."""

    def __init__(self, client: AdminClient, key: str | bytes, end: str | bytes | None) -> None:
        self.client = client
        self._range_request_fields = range_of(key, end)

    async def _fetch_current_revision(self, check: int = 0) -> int:
        """Return the current revision; raise `EtcdError` if the revision ``check`` cannot be read."""
        request = RangeRequest(key=self._range_request_fields["key"], revision=check, count_only=True)
        return int((await self.client.call(RANGE_PATH, request)).header.revision)

    async def _find_oldest_readable_revision(self) -> int:
        """Find the oldest readable revision by bisection, because no unary RPC of etcd reports it."""
        low, probe, high = 1, 1, await self._fetch_current_revision()
        while low < high:
            try:
                await self._fetch_current_revision(probe)
                high = probe
            except CompactedError:
                low = probe + 1
            probe = (low + high) // 2
        return low

    async def resolve_to_revision(self, moment: Moment | None) -> int:
        """Convert a revision, age or timestamp to a revision; `None` means the current revision."""
        if moment is None:
            return await self._fetch_current_revision()
        if isinstance(moment, timedelta):
            request = TimesRequest(age_ms=round(moment.total_seconds() * 1000))
        elif isinstance(moment, datetime):
            request = TimesRequest(time_ms=round(moment.timestamp() * 1000))
        elif isinstance(moment, int) and moment > 0:
            return moment
        else:
            raise ValueError(f"expected a positive revision, a timedelta or a datetime, not {moment!r}")
        response = await call_inspect_service(self.client, "Times", request)
        if not response.revision:
            oldest = _datetime_from_ms(response.oldest_time_ms)
            extent = f"begins at {oldest:%Y-%m-%dT%H:%M:%SZ}" if oldest else "is empty"
            raise UnknownTimeError(
                f"the revision at that time is unknown: this member's time index {extent} and omits periods "
                "when it was down, had no leader, or was led by etcd or an earlier release; "
                "use a revision from the history, or another member"
            )
        return int(response.revision)

    async def _scan_range_at_revision(self, revision: int) -> AsyncIterator[KeyValue]:
        # Pages grow, because the server counts the rest of the range for each one.
        request = RangeRequest(**self._range_request_fields, revision=revision, limit=64)
        while True:
            try:
                page = await self.client.call(RANGE_PATH, request)
            except CompactedError as error:
                oldest = await self._find_oldest_readable_revision()
                raise CompactedError(
                    f"revision {revision} has been compacted; the oldest available revision is {oldest}"
                ) from error
            except EtcdError as error:
                if error.code is not Code.RESOURCE_EXHAUSTED or request.limit == 1:
                    raise
                request.limit = max(1, request.limit // 8)
                continue
            for record in page.kvs:
                yield record
            if not page.more:
                return
            request.key = page.kvs[-1].key + b"\0"
            keys_per_page = request.limit * RANGE_PAGE_BYTES // page.ByteSize()
            request.limit = max(1, min(keys_per_page, 16 * request.limit, RANGE_PAGE_KEYS_MAX))

    async def diff(self, since: Moment | None, to: Moment | None) -> Diff:
        """Compare the key range at two revisions or times, by merging two sorted scans."""
        diff = Diff(await self.resolve_to_revision(since), await self.resolve_to_revision(to), [])
        old_records, new_records = (
            self._scan_range_at_revision(diff.since),
            self._scan_range_at_revision(diff.to),
        )
        old, new = await anext(old_records, None), await anext(new_records, None)
        while keys := [record.key for record in (old, new) if record is not None]:
            key, before, after = min(keys), None, None
            if old is not None and old.key == key:
                before, old = old, await anext(old_records, None)
            if new is not None and new.key == key:
                after, new = new, await anext(new_records, None)
            if before is None or after is None or (before.value, before.lease) != (after.value, after.lease):
                diff.differences.append(Difference(key, before, after))
        return diff

    async def changes(self) -> list[Change]:
        """Return the values that survived the last compaction, followed by every later change."""
        try:
            await call_inspect_service(self.client, "Times", TimesRequest())
            has_times = True
        except UnsupportedError:
            has_times = False
        oldest, newest = await self._find_oldest_readable_revision(), await self._fetch_current_revision()
        events = [
            Event(kv=record)
            async for record in self._scan_range_at_revision(oldest)
            if record.mod_revision < oldest
        ]
        events.sort(key=lambda event: event.kv.mod_revision)
        events += await self._replay_watch_events(
            oldest, newest, WATCH_POLL_INTERVAL_SECONDS if has_times else ETCD_PROGRESS_POLL_SECONDS
        )
        times = (
            await self._fetch_revision_timestamps(list({event.kv.mod_revision for event in events}))
            if has_times
            else {}
        )
        changes = []
        for event in events:
            kv = event.kv
            value = None if event.type == Event.DELETE else kv.value
            changes.append(Change(kv.mod_revision, times.get(kv.mod_revision), kv.key, value, kv.lease))
        return changes

    async def _fetch_revision_timestamps(self, revisions: list[int]) -> dict[int, datetime | None]:
        times: dict[int, datetime | None] = {}
        for offset in range(0, len(revisions), TIMESTAMP_LOOKUP_BATCH_SIZE):
            batch = revisions[offset : offset + TIMESTAMP_LOOKUP_BATCH_SIZE]
            response = await call_inspect_service(self.client, "Times", TimesRequest(revisions=batch))
            times.update(zip(batch, map(_datetime_from_ms, response.times_ms), strict=True))
        return times

    async def _replay_watch_events(self, first: int, last: int, poll_seconds: float) -> list[Event]:
        """Watch from revision ``first`` until an event or a progress notification reaches ``last``."""
        events: list[Event] = []
        inbox: list[WatchResponse | Failure | None] = []
        call = self.client.channel.open(WATCH, inbox.append)
        call.ended.addBoth(inbox.append)
        create = WatchCreateRequest(**self._range_request_fields, start_revision=first, fragment=True)
        call.send(WatchRequest(create_request=create), lasts=True)
        reached, quiet_seconds = 0, 0.0
        try:
            while reached < last:
                await deferLater(self.client.clock, WATCH_POLL_INTERVAL_SECONDS)
                quiet_seconds = 0.0 if inbox else quiet_seconds + WATCH_POLL_INTERVAL_SECONDS
                while inbox and reached < last:
                    response = _watch_response_or_raise(inbox.pop(0))
                    events += (event for event in response.events if event.kv.mod_revision <= last)
                    if response.events and not response.fragment:
                        reached = response.events[-1].kv.mod_revision
                    elif not response.events and not response.created:
                        reached = response.header.revision
                if quiet_seconds >= poll_seconds:
                    call.send(WatchRequest(progress_request={}), lasts=True)
        finally:
            call.ended.cancel()
        return events


def _watch_response_or_raise(received: WatchResponse | Failure | None) -> WatchResponse:
    """Return a watch response, or raise the reason why the watch ended."""
    if isinstance(received, Failure):
        received.raiseException()
    if received is None:
        raise EtcdError.told(Code.UNAVAILABLE, "the member ended the watch before the history was complete")
    if received.compact_revision:
        raise CompactedError("the history was compacted while it was being read; try again")
    if received.canceled:
        raise EtcdError.told(Code.PERMISSION_DENIED, received.cancel_reason.rpartition(" desc = ")[2])
    return received


def _datetime_from_ms(ms: int) -> datetime | None:
    return datetime.fromtimestamp(ms / 1000, UTC) if ms else None
