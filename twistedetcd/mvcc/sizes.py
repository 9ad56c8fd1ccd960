"""
Estimates how many bytes are live, and how many a compaction at each revision would delete.

The index holds no sizes, which would cost memory and time on every write. This module reads a sample of the
records instead: all of them in a small store, and thousands in a large one.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from operator import itemgetter
from typing import NamedTuple

from twistedetcd.mvcc.index import KeyIndex
from twistedetcd.mvcc.revision import RECORD_KEY_BYTES, main_revision_of
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.util.work import SLICE_BYTES, SLICE_KEYS, SliceBudget, Work

SAMPLES_PER_STORE_MIN = 4000
"""At first, even a sample of the largest record stands for no more than the store's size divided by this."""
SAMPLES_PER_STRIDE = 1000
"""The stride grows by one after this many samples, so the work grows with the square root of the records."""
_GOLDEN_RATIO_FRACTION = 0.6180339887498949


class RecordSizes(NamedTuple):
    """
    The estimated size of a store's records, without the backend's overhead.

    Attributes:
        live_bytes: The current version of every key.
        revisions: Compact revisions, ascending.
        freed_bytes: What a compaction at each of them deletes.
        kept_tombstone_bytes: The part of the history that is tombstones at the compact revision. Only a
            compaction at a later revision deletes them.
    """

    live_bytes: int
    revisions: Sequence[int]
    freed_bytes: Sequence[int]
    kept_tombstone_bytes: int = 0

    @property
    def history_bytes(self) -> int:
        """The size of all records that are not live."""
        return self.freed_bytes[-1] if self.freed_bytes else 0

    @property
    def total_bytes(self) -> int:
        """The size of all records."""
        return self.live_bytes + self.history_bytes

    def bytes_freed_at(self, revision: int) -> int:
        """Return what a compaction at a revision deletes."""
        position = bisect_right(self.revisions, revision)
        return self.freed_bytes[position - 1] if position else 0

    def revision_that_frees(self, size_bytes: float) -> int:
        """Return the lowest compact revision that deletes so much, or else all history; 0 without history."""
        position = bisect_left(self.freed_bytes, min(size_bytes, self.history_bytes))
        return self.revisions[position] if self.revisions else 0


class _Sampler:
    """
    Picks one record of every ``stride``, and weighs it.

    The position within the stride varies, or keys with equally long histories
    would all contribute the same version.
    """

    def __init__(self, write_buffer: WriteBuffer) -> None:
        self._write_buffer = write_buffer
        largest_bytes = max(1, write_buffer.record_size_upper_bound)
        used_bytes = write_buffer.size_in_use_bytes()
        self._initial_stride = max(1, used_bytes // SAMPLES_PER_STORE_MIN // largest_bytes)
        self._stride = self._sample_count = self._records_left_in_stride = 0
        self.budget = SliceBudget()

    def next_gap(self) -> int:
        """Return the distance to the next record to read."""
        self._sample_count += 1
        self._stride = self._initial_stride + self._sample_count // SAMPLES_PER_STRIDE
        offset = int(self._sample_count * _GOLDEN_RATIO_FRACTION % 1 * self._stride)
        gap = self._records_left_in_stride + offset + 1
        self._records_left_in_stride = self._stride - offset - 1
        return gap

    def weigh(self, record_key: bytes) -> int:
        """Return the bytes that the record stands for."""
        size = len(record_key) + len(self._write_buffer.record(record_key, cache=False))
        self.budget.spend(1 + size * SLICE_KEYS // SLICE_BYTES)
        return size * self._stride


def measure_records(index: KeyIndex, write_buffer: WriteBuffer, compact_revision: int) -> Work[RecordSizes]:
    """Estimate the sizes, in slices between which the store may be written and compacted."""
    live_bytes, sampler = 0, _Sampler(write_buffer)
    for record_key in index.sample_live(sampler.next_gap):
        if record_key is not None:
            live_bytes += sampler.weigh(record_key)
        if record_key is None or sampler.budget.exhausted():
            yield
    samples, sampler = [], _Sampler(write_buffer)
    kept_tombstone_bytes = 0
    for sample in index.sample_history(sampler.next_gap):
        if sample is not None:
            record_key, dropping_revision = sample
            size_bytes = sampler.weigh(record_key)
            samples.append((dropping_revision, size_bytes))
            if len(record_key) > RECORD_KEY_BYTES and main_revision_of(record_key) == compact_revision:
                kept_tombstone_bytes += size_bytes
        if sample is None or sampler.budget.exhausted():
            yield
    samples.sort(key=itemgetter(0))
    yield
    revisions, sizes = map(itemgetter(0), samples), map(itemgetter(1), samples)
    return RecordSizes(live_bytes, array("q", revisions), array("q", accumulate(sizes)), kept_tombstone_bytes)
