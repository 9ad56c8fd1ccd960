"""
Finds the record of a key, now and at past revisions.

Two B-trees.  ``live`` has the keys that exist now, and is all that current reads and counts touch.  ``past``
has the older revisions of a key, side by side in one growing array, so that a write costs the same however
often the key was written.  Entries are packed bytes: a million keys are no load for the garbage collector.

How many keys there were a moment ago follows from how many there are, and from those that came or went since.
So the pages of a long list, which are all read at the revision of the first, need not count the keys again.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from operator import itemgetter
from struct import Struct

from google.protobuf.message import DecodeError

from twistedetcd.errors import BackendError
from twistedetcd.mvcc.revision import AFTER_KEY, RECORD_KEY_BYTES, TOMBSTONE, UNDERSCORE, main_of, parse
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.util.trees import OOBTree
from twistedetcd.util.varint import number_of, varint

_NUMBER = Struct(">q")  # with a sign: PyPy packs one without by way of its long numbers
_SMALL_VERSIONS = tuple(_NUMBER.pack(version) for version in range(0x80))
_SLOT = RECORD_KEY_BYTES + 1  # a record key, padded where there is no tombstone mark
_NO_MARK = b"\0"
_KEY = slice(0, RECORD_KEY_BYTES)
_record_key = itemgetter(_KEY)
_CREATED_AT = RECORD_KEY_BYTES + 8
_MAIN_BYTES_MAX = 9  # a main revision has 63 bits
_FIRST = b"\x20\x01*"
"""In a record: version 1, and the tag of the value."""
_SCAN_KEYS = 5000  # keys looked at in one slice of a compaction
PAGE_RECENT_MAX = 1000
RECENT_MAX = 20_000
"""How many keys that came or went are remembered: to look at them takes a millisecond or two."""


class Index:
    """The revisions of every key.  Callers must not read a revision above the newest one."""

    def __init__(self) -> None:
        self._live: OOBTree[bytes, bytes] = OOBTree()
        """
        Each key's record key; behind it version and create revision, unless the key was put only once.

        Then the record key says both.
        """
        self._past: OOBTree[bytes, bytearray] = OOBTree()  # key → slots, ascending
        self._compared: tuple[bytes, bytes | None] | None = None
        """
        The key that `number` looked up last, and what ``live`` has of it; ``None`` once anything changed.

        A transaction mostly puts the key that it compared, and to find it again would cost as much.
        """
        self._recent: deque[tuple[bytes, bytes, int]] = deque(maxlen=RECENT_MAX)
        """The keys that came (1) or went (-1) last, each after the record key by which it did, ascending."""
        self._restored = b""  # the last record key of those that were restored
        self.restored_bytes_max = 0
        """The size of the largest record that `restore` was given."""

    # Changes.  Each record key is above all that came before.

    def put(self, key: bytes, record_key: bytes, created: bytes) -> tuple[bytes, int]:
        """
        Add a put.

        Args:
            key: The key.
            record_key: Its new record.
            created: The new revision as a record holds a create revision; kept if the key is new.

        Returns:
            The create revision for the record, as it was once given, and the version.
        """
        if self._compared is None:
            before = self._live.get(key)
        else:
            compared, before = self._compared
            self._compared = None
            if compared != key:
                before = self._live.get(key)
        if before is None:
            self._live[key] = record_key
            self._recent.append((record_key, key, 1))
            return created, 1
        slots = self._past.get(key)
        if slots is None:
            self._past[key] = bytearray(before[_KEY] + _NO_MARK)
        else:
            slots += before[_KEY] + _NO_MARK
        if len(before) == RECORD_KEY_BYTES:
            created, version = varint(main_of(before)), 2
        else:
            created, version = before[_CREATED_AT:], _NUMBER.unpack_from(before, RECORD_KEY_BYTES)[0] + 1
        self._live[key] = record_key + _NUMBER.pack(version) + created
        return created, version

    def delete(self, key: bytes, record_key: bytes) -> bool:
        """Add a tombstone under ``record_key`` (without its mark); false if the key does not exist."""
        self._compared = None
        before = self._live.pop(key, None)
        if before is None:
            return False
        self._retire(key, before[_KEY] + _NO_MARK)
        self._retire(key, record_key + TOMBSTONE)
        self._recent.append((record_key, key, -1))
        return True

    def restore(self, records: Iterable[tuple[bytes, bytes]], lease_of: dict[bytes, int]) -> int | None:
        """
        Add records found on the disk.

        A start reads all of them, so most, which are a put without a lease, are taken apart here and not by
        protobuf.

        Args:
            records: Pairs of a record's key and the record, ascending.
            lease_of: Gets the lease of each key that has one.

        Returns:
            The main revision of the last one; ``None`` if there was none.

        Raises:
            BackendError: A record does not read back; the backend is damaged.
        """
        self._compared = None
        insert, after_key, versions = self._live.insert, AFTER_KEY.match, _SMALL_VERSIONS
        record_key, longer, main_bytes = None, b"", 0
        for record_key, record in records:
            size = len(record)
            if size > self.restored_bytes_max:
                self.restored_bytes_max = size
            if record_key >= longer:  # from there on a main revision has another byte in a record
                main_bytes = min(len(varint(main_of(record_key))), _MAIN_BYTES_MAX)
                longer = (1 << 7 * main_bytes).to_bytes(8, "big")
            if (
                len(record_key) == RECORD_KEY_BYTES
                and record_key[0] < 0x80
                and record_key[8] == UNDERSCORE
                and record_key[9] < 0x80
                and size > 2
                and record[0] == 0x0A
                and (end := record[1] + 2) < 0x82
            ):
                # Most are the first put of their key: both revisions are as long as this one, and then the
                # length of the value has its place.
                at = end + 2 * main_bytes + 5
                if at + 1 < size and record[at - 3 : at] == _FIRST and record[end + main_bytes + 1] == 0x18:
                    value_size = record[at]
                    if value_size > 0x7F:
                        at += 1
                        value_size = value_size & 0x7F | record[at] << 7 if record[at] < 0x80 else size
                    if at + 1 + value_size == size and insert(record[2:end], record_key):  # unless it exists
                        continue
                found = after_key(record, end)
                if found is not None:
                    created, version, encoded = found.groups()
                    if found.end() + (number_of(encoded) if encoded else 0) == size and insert(
                        record[2:end], record_key + versions[version[0]] + created
                    ):
                        continue
            try:
                parse(record_key)
                item = KeyValue.FromString(record)
            except (ValueError, DecodeError) as error:
                raise BackendError(f"the store is damaged at record {record_key!r}: {error}") from error
            self._restore(item.key, record_key, varint(item.create_revision), item.version)
            if item.lease:
                lease_of[item.key] = item.lease
            else:
                lease_of.pop(item.key, None)
        if record_key is None:
            return None
        self._restored = record_key
        return main_of(record_key)

    def _restore(self, key: bytes, record_key: bytes, created: bytes, version: int) -> None:
        """Add one; ``record_key`` carries the mark if it is a tombstone."""
        entry = record_key + _NUMBER.pack(version) + created
        is_put = len(record_key) == RECORD_KEY_BYTES
        if is_put and self._live.insert(key, entry):
            return  # it is new, as most are
        before = self._live.pop(key, None)
        if before is not None:
            self._retire(key, before[_KEY] + _NO_MARK)
        if is_put:
            self._live[key] = entry
        else:
            self._retire(key, record_key)

    def _retire(self, key: bytes, slot: bytes) -> None:
        slots = self._past.get(key)
        if slots is None:
            self._past[key] = bytearray(slot)
        else:
            slots += slot

    # Reading the present.  Without an end, none may be excluded: the trees would leave out their last key.

    def get(self, key: bytes) -> bytes | None:
        """The record key of a key that exists now."""
        entry: bytes | None = self._live.get(key)
        return None if entry is None else entry[:RECORD_KEY_BYTES]

    def number(self, key: bytes, field: str) -> int:
        """The ``mod_revision``, ``version`` or ``create_revision`` of a key; 0 if it does not exist."""
        entry = self._live.get(key)
        self._compared = key, entry
        if entry is None:
            return 0
        put_once = len(entry) == RECORD_KEY_BYTES
        if field == "version" and put_once:
            return 1
        if field == "create_revision" and not put_once:
            return number_of(entry[_CREATED_AT:])
        number: int = _NUMBER.unpack_from(entry, RECORD_KEY_BYTES if field == "version" else 0)[0]
        return number

    def range(self, key: bytes, end: bytes, limit: int = 0) -> list[bytes]:
        """Record keys of the keys in [``key``, ``end``), in key order; ``end`` empty: all from ``key`` on."""
        entries = self._live.itervalues(key, end or None, False, end != b"")
        return list(map(_record_key, islice(entries, limit) if limit else entries))

    def keys(self, key: bytes, end: bytes, limit: int) -> list[bytes]:
        """The keys themselves, as `range` finds them."""
        return list(islice(self._live.keys(key, end or None, False, end != b""), limit))

    def key_at(self, key: bytes, end: bytes, position: int) -> bytes:
        """The key at this place, from 0, among those that `range` finds."""
        found: bytes = self._live.keys(key, end or None, False, end != b"")[position]
        return found

    def count(self, key: bytes, end: bytes) -> int:
        """How many keys `range` would find."""
        return len(self._live.keys(key, end or None, False, end != b""))

    def by_creation(self, key: bytes, end: bytes, last: bool, created_max: int) -> tuple[bytes | None, int]:
        """As `ITransaction.by_creation`, but the record key, and without the number of all keys."""
        entries = list(self._live.itervalues(key, end or None, False, end != b""))
        # Read as numbers, the bytes of varints have the order of what they stand for.
        created = [
            int.from_bytes(entry[_CREATED_AT:] or varint(main_of(entry)), "little") for entry in entries
        ]
        counting = created
        if created_max:
            most = int.from_bytes(varint(created_max), "little")
            counting = [number for number in created if number <= most]
        if not counting:
            return None, 0
        found: bytes = entries[created.index(max(counting) if last else min(counting))]
        return found[:RECORD_KEY_BYTES], len(counting)

    # Reading the past.

    def get_at(self, key: bytes, main: int) -> bytes | None:
        """The record key of ``key`` at a revision; ``None`` if it did not exist then."""
        at = main.to_bytes(8, "big")
        entry = self._live.get(key)
        if entry is not None and entry[:8] <= at:
            return bytes(entry[:RECORD_KEY_BYTES])
        slots = self._past.get(key)
        if slots is None:
            return None
        position = _newest(slots, at)
        if position < 0 or slots[position + RECORD_KEY_BYTES] != 0:
            return None
        return bytes(slots[position : position + RECORD_KEY_BYTES])

    def range_at(self, key: bytes, end: bytes, main: int, limit: int = 0) -> tuple[list[bytes], int]:
        """Record keys in key order at a revision, at most ``limit`` of them, and how many there were."""
        names = self.names(key, end, sys.maxsize)
        found = [record_key for name in names if (record_key := self.get_at(name, main)) is not None]
        return found[: limit or None], len(found)

    def count_at(self, key: bytes, end: bytes, main: int) -> int | None:
        """How many keys `range_at` would find; ``None`` if more came and went since than are remembered."""
        at, recent = main.to_bytes(8, "big"), self._recent
        if at < self._restored[:8] or (len(recent) == RECENT_MAX and at < recent[0][0][:8]):
            return None
        count = self.count(key, end)
        for record_key, name, change in reversed(recent):
            if record_key[:8] <= at:
                break
            if key <= name and (name < end or not end):
                count -= change
        return count

    def page_at(
        self, key: bytes, end: bytes, main: int, limit: int
    ) -> tuple[list[bytes], bytes | None] | None:
        """
        The first ``limit`` record keys at a revision, and the key where the next ones begin, if any do.

        Returns:
            ``None`` if keys have come or gone there since, or too many have in all: then `names` has them.
        """
        at = main.to_bytes(8, "big")
        since = list(islice(takewhile(lambda one: one[0][:8] > at, reversed(self._recent)), PAGE_RECENT_MAX))
        if at < self._restored[:8] or len(since) == PAGE_RECENT_MAX:
            return None
        items = list(islice(self._live.iteritems(key, end or None, False, end != b""), limit + 1))
        following = items.pop()[0] if len(items) > limit else None
        last = following or end
        if any(key <= name and (name < last or not last) for _, name, _ in since):
            return None
        found = [
            entry[:RECORD_KEY_BYTES] if entry[:8] <= at else self.get_at(name, main) for name, entry in items
        ]
        return [record_key for record_key in found if record_key is not None], following

    def names(self, key: bytes, end: bytes, limit: int) -> list[bytes]:
        """The first ``limit`` keys in the range that exist or once did, ascending."""
        last = end or None
        live = islice(self._live.keys(key, last, False, last is not None), limit)
        past = islice(self._past.keys(key, last, False, last is not None), limit)
        return sorted({*live, *past})[:limit]

    # Compaction.

    def compact(self, main: int, batch: int) -> Iterator[list[bytes]]:
        """
        Forget the revisions that no read at ``main`` or above can see.

        A key keeps its newest revision up to ``main``, unless that is a tombstone older than ``main``, and
        everything above (upstream's key_index.go, ``doCompact``).

        Yields:
            Record keys to remove, at most ``batch`` at a time, and none after many keys without any.  Between
            two slices the index may change.
        """
        at = main.to_bytes(8, "big")
        # No iteration over a tree survives a change to it: take some keys at a time.
        names: list[bytes] = list(islice(self._past.keys(), _SCAN_KEYS))
        while names:
            dropped: list[bytes] = []
            for name in names:
                while (slots := self._past.get(name)) is not None:
                    size = min(self._forgettable(name, slots, at), (batch - len(dropped)) * _SLOT)
                    dropped += _record_keys(slots[:size])
                    if size == len(slots):
                        del self._past[name]
                    else:
                        del slots[:size]
                    if len(dropped) < batch:
                        break
                    yield dropped
                    dropped = []
            yield dropped
            names = list(islice(self._past.keys(names[-1], None, True), _SCAN_KEYS))

    def _forgettable(self, key: bytes, slots: bytearray, at: bytes) -> int:
        """How many bytes at the front of a key's slots no read at ``at`` or above can see."""
        entry = self._live.get(key)
        if entry is not None and entry[:8] <= at:
            keep = len(slots)
        else:
            keep = _newest(slots, at)
            if keep < 0:
                return 0
            if slots[keep + RECORD_KEY_BYTES] != 0 and slots[keep : keep + 8] < at:
                return keep + _SLOT
        # A tombstone of this very revision stays, for watches that start at it.
        while keep and slots[keep - _SLOT : keep - _SLOT + 8] == at and slots[keep - 1]:
            keep -= _SLOT
        return keep


def _newest(slots: bytearray, at: bytes) -> int:
    """Where the newest slot up to a main revision begins; negative if all are above."""
    if slots[-_SLOT : 8 - _SLOT] <= at:
        return len(slots) - _SLOT  # often so: the event of a put has the record before it
    low, high = 0, len(slots) // _SLOT
    while low < high:
        middle = (low + high) // 2
        if slots[middle * _SLOT : middle * _SLOT + 8] <= at:
            low = middle + 1
        else:
            high = middle
    return (low - 1) * _SLOT


def _record_keys(slots: bytearray) -> list[bytes]:
    """Slots as record keys, with their marks."""
    packed = bytes(slots)
    return [
        packed[position : position + (_SLOT if packed[position + RECORD_KEY_BYTES] else RECORD_KEY_BYTES)]
        for position in range(0, len(packed), _SLOT)
    ]
