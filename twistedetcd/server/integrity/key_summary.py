"""
A summary of a member's keys and their history, which another member can compare with its own.

Computing it reads few of the keys.  The stored record checksum is a sum, so subtracting the other buckets
and the records after a revision leaves the checksum of the keys up to that revision.
"""

from collections.abc import Iterable
from contextlib import closing
from struct import Struct
from typing import NamedTuple

from twistedetcd.errors import BadAnswerError
from twistedetcd.interfaces import IReadTransaction, Work
from twistedetcd.mvcc.revision import RECORD_KEY_BYTES, main_revision_of, record_key
from twistedetcd.record_checksum import Pair, RecordChecksum, read_stored_checksum
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.server.storage.staged_store import SwappableBackend
from twistedetcd.util.work import SLICE_BYTES, SLICE_KEYS, split_into_parts

LATER_SLICES_MAX = 50
"""
The slices of later records that a member reads at most, or about two seconds of the fastest writes.

That is 50,000 changes or 200 MB.  A member that is further ahead gives no checksum, because it might have to
read its whole store.
"""

_SUMMARY_FORMAT = Struct(">QQ?QQ")  # revision, compact revision, whether there is a checksum, the checksum


class KeyChecksum(NamedTuple):
    """The checksum of the keys up to some revision, as the compaction to ``compact_revision`` left them."""

    compact_revision: int
    total: int


class KeySummary(NamedTuple):
    """
    What a member has, for a comparison at the revision of the member that asks.

    Attributes:
        revision: The member's own revision.
        compact_revision: Its last compaction, finished or not; 0 if there was none.
        checksum: The checksum up to the revision that was asked for, if the member could compute it.
    """

    revision: int
    compact_revision: int
    checksum: KeyChecksum | None = None

    def encode(self) -> bytes:
        """Return the body of a response."""
        checksum = self.checksum or KeyChecksum(0, 0)
        has_checksum = self.checksum is not None
        return _SUMMARY_FORMAT.pack(self.revision, self.compact_revision, has_checksum, *checksum)

    @classmethod
    def decode(cls, body: bytes) -> KeySummary:
        """Read a response, to which later releases may append; raise `BadAnswerError` if it is too short."""
        if len(body) < _SUMMARY_FORMAT.size:
            raise BadAnswerError
        revision, compact_revision, has_checksum, *checksum = _SUMMARY_FORMAT.unpack_from(body)
        return cls(revision, compact_revision, KeyChecksum(*checksum) if has_checksum else None)


def differs(ours: KeySummary, theirs: KeySummary) -> bool | None:
    """Return whether a peer that has applied at least the same entries differs, or `None` if unclear."""
    if theirs.revision < ours.revision or theirs.compact_revision < ours.compact_revision:
        return True
    if ours.checksum is None or theirs.checksum is None:
        return None
    if ours.checksum.compact_revision != theirs.checksum.compact_revision:
        return None
    return ours.checksum.total != theirs.checksum.total


def checksum_keys(backend: SwappableBackend, revision: int) -> Work[KeyChecksum | None]:
    """
    Compute the checksum of the keys up to a revision, which the backend must have committed.

    Returns:
        `None` if the store has no checksum, is being compacted, or is too far beyond the revision.

    Raises:
        BackendError: The store cannot be read.
    """
    with closing(backend.read()) as view:
        checksum = read_stored_checksum(view)
        compact_revision = _read_finished_compaction(view)
        if checksum is None or compact_revision is None or compact_revision > revision:
            return None
        later_records = view.range(KEY, record_key(revision + 1, 0), None)
        for slice_count, _ in enumerate(_subtract(checksum, KEY, later_records), 1):
            if slice_count > LATER_SLICES_MAX:
                return None
            yield
        for bucket in view.buckets():
            if bucket not in (KEY, META):
                yield from _subtract(checksum, bucket, view.range(bucket, b"", None))
        # Before 3.5.16, etcd dropped the deletions at the compact revision, so its snapshots lack them.
        records = view.range(KEY, record_key(compact_revision, 0), record_key(compact_revision + 1, 0))
        for part, _ in split_into_parts(records, SLICE_KEYS, SLICE_BYTES):
            deletions = [(key, record) for key, record in part if len(key) > RECORD_KEY_BYTES]
            checksum.add(KEY, deletions, sign=-1)
            yield
        return KeyChecksum(compact_revision, checksum.total)


def _read_finished_compaction(view: IReadTransaction) -> int | None:
    """Return the revision of the last compaction, 0 if there was none, or `None` if it is unfinished."""
    scheduled = view.get(META, SCHEDULED_COMPACTION_KEY)
    if scheduled != view.get(META, FINISHED_COMPACTION_KEY):
        return None
    return 0 if scheduled is None else main_revision_of(scheduled)


def _subtract(checksum: RecordChecksum, bucket: bytes, pairs: Iterable[Pair]) -> Work[None]:
    for part, _ in split_into_parts(pairs, SLICE_KEYS, SLICE_BYTES):
        checksum.add(bucket, part, sign=-1)
        yield
