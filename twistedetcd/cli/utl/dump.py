"""``twistedetcdutl dump``: the keys of a snapshot, in the format of ``twistedetcdctl dump``."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing

from google.protobuf.message import DecodeError

from twistedetcd.client.inspection.dump import END_LINE, KeySelection, format_header, format_record
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import IReadTransaction
from twistedetcd.mvcc import revision as revisions
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.schema import FINISHED_COMPACTION_KEY, KEY, META, SCHEDULED_COMPACTION_KEY

COMPACTION_MARKER_KEYS = (FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY)


def dump_lines(view: IReadTransaction, selection: KeySelection) -> Iterator[str]:
    """Yield the dump of a database's latest state, or raise `BackendError` if it is corrupt."""
    markers = (view.get(META, name) for name in COMPACTION_MARKER_KEYS)
    return dump_records(filter(None, markers), view.range(KEY, b"", None), selection)


def dump_records(
    compaction_markers: Iterable[bytes], records: Iterable[tuple[bytes, bytes]], selection: KeySelection
) -> Iterator[str]:
    """Yield the dump of the state that the records of the ``key`` bucket lead to."""
    # Records are stored by revision.  A nameless SQLite database sorts them by key in a temporary file.
    with closing(sqlite3.connect("")) as latest:
        latest.execute("CREATE TABLE records (key BLOB PRIMARY KEY, line TEXT)")
        try:
            # Compaction may have deleted the newest record, a tombstone.
            revision = max([1, *map(revisions.main_revision_of, compaction_markers)])
            for revision_key, data in records:
                revision = max(revision, revisions.main_revision_of(revision_key))
                record = KeyValue.FromString(data)
                if record.key not in selection:
                    continue
                if len(revision_key) > revisions.RECORD_KEY_BYTES:
                    latest.execute("DELETE FROM records WHERE key = ?", (record.key,))
                else:
                    latest.execute("REPLACE INTO records VALUES (?, ?)", (record.key, format_record(record)))
        except (ValueError, DecodeError) as error:
            raise BackendError(f"the store is damaged: cannot decode a key-value record: {error}") from error
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot sort the keys in $TMPDIR: {error}") from error
        yield format_header(selection, revision, None)
        for (line,) in latest.execute("SELECT line FROM records ORDER BY key"):
            yield line
        yield END_LINE
