"""Read-only queries for operators: the key tree, recent changes and space usage, in slices of work."""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import TYPE_CHECKING

from twistedetcd.mvcc.index import KeyIndex
from twistedetcd.mvcc.revision import RECORD_KEY_BYTES, main_revision_of, record_key, user_key_of
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.inspect_pb2 import BrowseResponse, ChangesResponse, RevisionChanges, UsageResponse
from twistedetcd.util.intervals import Intervals
from twistedetcd.util.work import SLICE_BYTES, SLICE_KEYS, SliceBudget, Work

if TYPE_CHECKING:
    from twistedetcd.mvcc.store import Store

KEY_PATH_SEPARATOR = b"/"
RESPONSE_PAGE_BYTES_MAX = 2 * 1024 * 1024
"""The size of keys and values at which a response ends early."""
CHANGE_SEARCH_SLICES_MAX = 50
"""The number of slices after which a search for a prefix's changes returns what it has found."""
_BYTES_PER_SLICE_BUDGET_KEY = SLICE_BYTES // SLICE_KEYS
_USAGE_SLICE_BYTES = 512 * 1024
"""Usage reads every record, so on a store beyond memory it waits for the disk at each page of a slice."""
_LOWEST_USER_KEY = b"\0"
"""The record with which a restore raises the revision has an empty key, which no client can read or write."""


class StoreInspection:
    """
    A read-only operator query of the store's key tree, recent changes or space usage.

    The caller must keep a read transaction open during the query, to hold back new compactions.

    Keys outside ``readable`` affect neither the entries nor the counts of a result.
    """

    def __init__(self, store: Store, index: KeyIndex, write_buffer: WriteBuffer, readable: Intervals) -> None:
        self._store = store
        self._key_index = index
        self._write_buffer = write_buffer
        self._readable_ranges = readable
        self._work_slice_budget = SliceBudget()

    def _readable_ranges_under(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """
        Yield the key ranges under a prefix that the user may read, from ``start`` on.

        An empty range end means that the range is unbounded.
        """
        prefix_end = _prefix_end(prefix)
        for low, high in self._readable_ranges.items():
            first = max(low, prefix, start, _LOWEST_USER_KEY)
            end = min(filter(None, (high, prefix_end)), default=b"")
            if not end or first < end:
                yield first, end

    def _is_readable(self, key: bytes) -> bool:
        return key >= _LOWEST_USER_KEY and key in self._readable_ranges

    def browse(
        self, prefix: bytes, start: bytes, search: bytes, main: int, limit: int
    ) -> Work[BrowseResponse]:
        """List the keys and prefixes directly under a prefix, or else all keys that contain ``search``."""
        page, size = BrowseResponse(), 0
        while key := (yield from self._next_key_containing(prefix, start, search, main)):
            if len(page.entries) == limit or size >= RESPONSE_PAGE_BYTES_MAX:
                page.next = key
                break
            size += len(key)
            child = None if search else _child_prefix_of_key(key, prefix)
            if child is None:
                page.entries.add(key=key)
                start = key + b"\0"
            else:
                page.entries.add(
                    key=child, is_prefix=True, keys=(yield from self._count_readable_keys(child, main))
                )
                start = _prefix_end(child)
        return page

    def _next_key_containing(self, prefix: bytes, start: bytes, search: bytes, main: int) -> Work[bytes]:
        """
        Return the next readable key at revision ``main`` that contains ``search`` after ``prefix``.

        If ``search`` begins with ``prefix``, as a pasted key does, a key that begins with it matches too.
        The search begins at the key ``start``, and returns empty bytes if no key matches.
        """
        index, batch_size, skip = self._key_index, 1, len(prefix)
        includes_prefix = search.startswith(prefix)
        self._work_slice_budget.spend(self._readable_ranges.added_interval_count)
        for first, end in self._readable_ranges_under(prefix, start):
            while names := (
                index.keys if self._store.is_index_at_revision(main) else index.keys_including_deleted
            )(first, end, batch_size):
                self._work_slice_budget.spend(
                    len(names) + sum(map(len, names)) // _BYTES_PER_SLICE_BUDGET_KEY
                )
                if self._work_slice_budget.exhausted():
                    yield
                for name in names:
                    matches = name.find(search, skip) >= 0 or (includes_prefix and name.startswith(search))
                    if matches and index.get_at_revision(name, main) is not None:
                        return name
                first, batch_size = names[-1] + b"\0", min(4 * batch_size, SLICE_KEYS)
        return b""

    def _count_readable_keys(self, prefix: bytes, main: int) -> Work[int]:
        total = 0
        for first, end in self._readable_ranges_under(prefix):
            count = self._key_index.count_at_revision(first, end, main)
            if count is None:
                return 0
            total += count
            yield
        return total

    def key_changes(self, key: bytes, main: int, limit: int) -> ChangesResponse:
        """List a key's versions up to a revision, with their values."""
        page, size = ChangesResponse(), 0
        if self._is_readable(key):
            for version in self._key_index.record_keys_before(key, record_key(main + 1, 0), limit + 1):
                if len(page.changes) == limit or size >= RESPONSE_PAGE_BYTES_MAX:
                    page.next = main_revision_of(version)
                    break
                record = self._write_buffer.record(version)
                size += len(record)
                change = page.changes.add(revision=main_revision_of(version))
                change.kv.ParseFromString(record)
                _count_put_or_delete(change, version)
        return page

    def prefix_changes(self, prefix: bytes, main: int, limit: int) -> Work[ChangesResponse]:
        """Summarize the revisions up to ``main`` that changed keys under a prefix."""
        page, oldest = ChangesResponse(), max(self._store.compact_revision, 1)
        span, slices, size = 1, 0, 0
        # The backend iterates only forwards, so go back in spans of revisions that take about one slice.
        while main >= oldest and slices < CHANGE_SEARCH_SLICES_MAX:
            first = max(oldest, main - span + 1)
            records, complete = self._store.history(record_key(first, 0), main, SLICE_KEYS, SLICE_BYTES)
            slices += 1
            yield
            if not records:
                main = self._last_used_revision(oldest, main)
                continue
            if not complete and first < main:
                span = max(1, span // 4)
                continue
            found: dict[int, RevisionChanges] = {}
            self._summarize_changes(prefix, records, found)
            while not complete:
                records, complete = self._store.history(records[-1][0] + b"\0", main, SLICE_KEYS, SLICE_BYTES)
                self._summarize_changes(prefix, records, found)
                slices += 1
                yield
            for change in reversed(found.values()):
                if len(page.changes) == limit or size >= RESPONSE_PAGE_BYTES_MAX:
                    page.next = change.revision
                    return page
                page.changes.append(change)
                size += change.ByteSize()
            main, span = first - 1, min(2 * span, SLICE_KEYS)
        page.next = main if main >= oldest else 0
        return page

    def _last_used_revision(self, first: int, last: int) -> int:
        """Return the last revision of a span with a record, or ``first - 1``.  A bump skips billions."""

        def is_rest_unused(main: int) -> bool:
            records, _ = self._store.history(record_key(main, 0), last, 1, SLICE_BYTES)
            return not records

        return first - 1 + bisect_left(range(first, last + 1), True, key=is_rest_unused)

    def _summarize_changes(
        self, prefix: bytes, records: list[tuple[bytes, bytes]], found: dict[int, RevisionChanges]
    ) -> None:
        for version, record in records:
            key, main = user_key_of(record), main_revision_of(version)
            if key.startswith(prefix) and self._is_readable(key):
                if main not in found:
                    found[main] = RevisionChanges(revision=main, kv={"key": key})
                elif not key.startswith(common := found[main].kv.key):
                    found[main].kv.key = _common_prefix(common, key)
                _count_put_or_delete(found[main], version)

    def usage(self, prefix: bytes, depth: int, limit: int) -> Work[UsageResponse]:
        """Return the largest keys and prefixes up to ``depth`` levels under a prefix."""
        totals, after = _PrefixUsageTotals(prefix, depth, limit), record_key(self._store.revision + 1, 0)
        for first, end in self._readable_ranges_under(prefix):
            while names := self._key_index.keys_including_deleted(first, end, SLICE_KEYS):
                for name in names:
                    yield from self._measure_key_usage(name, after, totals.add_key_usage)
                first = names[-1] + b"\0"
        return totals.response()

    def _measure_key_usage(
        self, key: bytes, before: bytes, add: Callable[[bytes, int, int], None]
    ) -> Work[None]:
        budget, live, history, more = self._work_slice_budget, 0, 0, True
        while more:
            if budget.exhausted():
                yield
            # An earlier compaction may remove versions between slices, so they are looked up in each one.
            versions = self._key_index.record_keys_before(key, before, SLICE_KEYS)
            more, read = len(versions) == SLICE_KEYS, 0
            for before in versions:
                size = len(self._write_buffer.record(before))
                if live or history or len(before) > RECORD_KEY_BYTES:
                    history += size
                else:
                    live = size
                read += size
                if read >= _USAGE_SLICE_BYTES:
                    more = True
                    break
            budget.spend(max(1 + len(versions), SLICE_KEYS * read // _USAGE_SLICE_BYTES))
        if live or history:
            add(key, live, history)


class _PrefixUsageRow:
    __slots__ = ("history_bytes", "keys", "live_bytes", "prefix")

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.keys = self.live_bytes = self.history_bytes = 0


class _PrefixUsageTotals:
    """
    Totals space usage by key prefix, from keys added in sorted order.

    To bound memory, only the current key's prefixes and the largest completed totals are kept.
    """

    def __init__(self, prefix: bytes, depth: int, limit: int) -> None:
        self._prefix_depth_max = depth
        self._limit = limit
        self._unfinished_prefix_rows = [_PrefixUsageRow(prefix)]
        self._largest_rows: list[tuple[int, int, bytes, int, int]] = []
        self._row_count = self._row_name_bytes = 0

    def add_key_usage(self, key: bytes, live: int, history: int) -> None:
        path = self._unfinished_prefix_rows
        while not key.startswith(path[-1].prefix):
            self._finish_prefix_row()
        while len(path) <= self._prefix_depth_max:
            child = _child_prefix_of_key(key, path[-1].prefix)
            if child is None:
                # A key that is named like a listed prefix counts in that row, so that no name has two rows.
                if key != path[-1].prefix or len(path) == 1:
                    self._add_row_if_largest(key, int(live > 0), live, history)
                break
            path.append(_PrefixUsageRow(child))
        row = path[-1]
        row.keys += live > 0
        row.live_bytes += live
        row.history_bytes += history

    def _finish_prefix_row(self) -> None:
        row = self._unfinished_prefix_rows.pop()
        parent = self._unfinished_prefix_rows[-1]
        parent.keys += row.keys
        parent.live_bytes += row.live_bytes
        parent.history_bytes += row.history_bytes
        self._add_row_if_largest(row.prefix, row.keys, row.live_bytes, row.history_bytes)

    def _add_row_if_largest(self, name: bytes, keys: int, live: int, history: int) -> None:
        self._row_count += 1
        self._row_name_bytes += len(name)
        heappush(self._largest_rows, (live + history, -len(name), name, keys, live))
        while len(self._largest_rows) > self._limit or self._row_name_bytes > RESPONSE_PAGE_BYTES_MAX:
            self._row_name_bytes -= len(heappop(self._largest_rows)[2])

    def response(self) -> UsageResponse:
        while len(self._unfinished_prefix_rows) > 1:
            self._finish_prefix_row()
        response = UsageResponse(omitted=self._row_count - len(self._largest_rows))
        for size, _, name, keys, live in sorted(self._largest_rows, key=lambda row: (-row[0], row[2])):
            response.rows.add(prefix=name, keys=keys, live_bytes=live, history_bytes=size - live)
        total, root = response.total, self._unfinished_prefix_rows[0]
        total.prefix, total.keys = root.prefix, root.keys
        total.live_bytes, total.history_bytes = root.live_bytes, root.history_bytes
        return response


def _count_put_or_delete(change: RevisionChanges, version: bytes) -> None:
    if len(version) > RECORD_KEY_BYTES:
        change.deletes += 1
    else:
        change.puts += 1


def _child_prefix_of_key(key: bytes, prefix: bytes) -> bytes | None:
    """
    Return the subdirectory of ``prefix`` that contains ``key``, or ``None`` if the key is a direct child.

    For example, ``/a/b/c`` under ``/a/`` gives ``/a/b/``. A separator right after the prefix does not count.
    """
    position = key.find(KEY_PATH_SEPARATOR, len(prefix) + 1)
    return None if position < 0 else key[: position + 1]


def _common_prefix(first: bytes, other: bytes) -> bytes:
    return first[
        : bisect_left(
            range(len(first)), True, key=lambda position: not other.startswith(first[: position + 1])
        )
    ]


def _prefix_end(prefix: bytes) -> bytes:
    kept = prefix.rstrip(b"\xff")
    return kept and kept[:-1] + bytes([kept[-1] + 1])
