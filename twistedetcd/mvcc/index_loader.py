"""Rebuilds the key index from the backend's records, at a start or after a snapshot."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from google.protobuf.message import DecodeError

from twistedetcd.errors import BackendError
from twistedetcd.mvcc.index import KeyIndex, pack_history_slot, pack_version
from twistedetcd.mvcc.revision import (
    FIELDS_AFTER_KEY_PATTERN,
    RECORD_KEY_BYTES,
    REVISION_SEPARATOR_BYTE,
    SLOT_BYTES,
    main_revision_of,
    parse_record_key,
)
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.util.varint import decode_varint, varint

_PACKED_VERSIONS = {varint(version): pack_version(version) for version in range(0x80)}
_MAIN_REVISION_BYTES_MAX = 9  # a main revision has 63 bits
_ENCODED_VERSION_ONE = b"\x20\x01*"
"""The bytes in a record that encode version 1, followed by the tag of the value field."""
_CACHE_SHARDS = 256
"""Resizing one dictionary of millions of keys would block the reactor for a second."""
_KEYS_FREED_PER_SLICE = 20_000  # a few milliseconds


class IndexLoader:
    """
    Fills an empty index, which must not be used otherwise until the last record is loaded.

    Attributes:
        lease_by_key: The lease ID of each existing key that has one.
        largest_record_bytes: The size of the largest record so far.
    """

    def __init__(self, index: KeyIndex) -> None:
        self._index = index
        self.lease_by_key: dict[bytes, int] = {}
        self.largest_record_bytes = 0
        self._cache: defaultdict[int, tuple[dict[bytes, bytearray], dict[bytes, bytearray]]] = defaultdict(
            lambda: ({}, {})
        )
        """
        The entries and the histories of the keys that `load` has overwritten, in shards.

        It has no limit: keys are overwritten in turn, so a smaller cache never hits.  A tuple for each key
        would lie among the index's own objects, so its memory could not be returned afterwards.
        """

    def load(self, records: Iterable[tuple[bytes, bytes]]) -> int | None:
        """
        Index sorted (record key, record) pairs from the backend.

        To speed up startup, puts without a lease are parsed by hand instead of by protobuf.

        Returns:
            The last record's main revision, or ``None`` if there were no records.  Then run `free_cache`.

        Raises:
            BackendError: A record is corrupt.
        """
        index, cache, lease_by_key = self._index, self._cache, self.lease_by_key
        insert = index.insert_entry
        after_key = FIELDS_AFTER_KEY_PATTERN.match
        record_key, next_varint_boundary, main_bytes = None, b"", 0
        for record_key, record in records:
            size, entry, lease = len(record), None, 0
            if size > self.largest_record_bytes:
                self.largest_record_bytes = size
            if record_key >= next_varint_boundary:  # the main revision's varint has grown by a byte
                main_bytes = min(len(varint(main_revision_of(record_key))), _MAIN_REVISION_BYTES_MAX)
                next_varint_boundary = (1 << 7 * main_bytes).to_bytes(8, "big")
            if (
                len(record_key) == RECORD_KEY_BYTES
                and record_key[0] < 0x80
                and record_key[8] == REVISION_SEPARATOR_BYTE
                and record_key[9] < 0x80
                and size > 2
                and record[0] == 0x0A
                and (end := record[1] + 2) < 0x82
            ):
                key = record[2:end]
                # In a key's first put, both revisions have a known length,
                # so the value length is at a known offset.
                offset = end + 2 * main_bytes + 5
                if (
                    offset + 1 < size
                    and record[offset - 3 : offset] == _ENCODED_VERSION_ONE
                    and record[end + main_bytes + 1] == 0x18
                ):
                    value_size = record[offset]
                    if value_size > 0x7F:
                        offset += 1
                        value_size = (
                            value_size & 0x7F | record[offset] << 7 if record[offset] < 0x80 else size
                        )
                    if offset + 1 + value_size == size and insert(key, record_key):  # unless it exists
                        continue
                if (found := after_key(record, end)) is not None:
                    created, version, encoded_size = found.groups(b"\0")
                    if varint(size - found.end()) == encoded_size:
                        packed = _PACKED_VERSIONS.get(version) or pack_version(decode_varint(version))
                        entry = record_key + packed + created
            if entry is None:
                key, entry, lease = _parse_record(record_key, record)
            if lease:
                lease_by_key[key] = lease
            elif lease_by_key:
                lease_by_key.pop(key, None)
            entries, histories = cache[hash(key) % _CACHE_SHARDS]
            if entry is None:
                if entries.pop(key, None) is not None:
                    del histories[key]
                index.load_tombstone(key, record_key)
                continue
            if (current := entries.get(key)) is None:
                if insert(key, entry):
                    continue
                current, histories[key] = index.entry_and_history(key)
                entries[key] = current
            slots = histories[key]
            slots += pack_history_slot(current)
            index.history_bytes += SLOT_BYTES
            current[:] = entry
        if record_key is None:
            return None
        index.newest_loaded_record_key = record_key
        return main_revision_of(record_key)

    def free_cache(self) -> Iterator[None]:
        """Free the cache of `load` in slices."""
        # Hashes differ between processes, but the number of slices must not, so that simulations replay.
        key_count = sum(len(entries) for entries, _ in self._cache.values())
        slice_count = min(key_count // _KEYS_FREED_PER_SLICE, _CACHE_SHARDS)
        for first in range(slice_count):
            for shard in range(first, _CACHE_SHARDS, slice_count):
                self._cache.pop(shard, None)
            yield
        self._cache.clear()


def _parse_record(record_key: bytes, record: bytes) -> tuple[bytes, bytes | None, int]:
    """Return a record's key, entry (``None`` for a tombstone) and lease; raise `BackendError` if corrupt."""
    try:
        _, _, is_tombstone = parse_record_key(record_key)
        item = KeyValue.FromString(record)
        entry = record_key + pack_version(item.version) + varint(item.create_revision)
    except (ValueError, DecodeError) as error:
        raise BackendError(f"the store is damaged at record {record_key!r}: {error}") from error
    return item.key, None if is_tombstone else entry, item.lease
