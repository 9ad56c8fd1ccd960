"""Reads the keys of a database snapshot."""

from contextlib import closing
from pathlib import Path
from tempfile import NamedTemporaryFile

from tests.interop.storm.checks import check_digest, check_revision
from tests.interop.storm.ledger import Ledger
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.mvcc.revision import parse_record_key
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.schema import KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.snap.bbolt.reading import DBSnapshotReader


def read_snapshot(path: str) -> tuple[int, list[KeyValue]]:
    """Return the revision of a snapshot file, and the keys at that revision."""
    revision = 1
    kvs_by_key: dict[bytes, KeyValue] = {}
    with closing(LOCAL_FILES.open(path)) as file:
        reader = DBSnapshotReader(file)
        for record_key, record in reader.pairs(KEY):
            revision, _, is_tombstone = parse_record_key(record_key)
            kv = KeyValue.FromString(record)
            if is_tombstone:
                kvs_by_key.pop(kv.key, None)
            else:
                kvs_by_key[kv.key] = kv
        # A compaction may have removed the newest records.
        if compaction := dict(reader.pairs(META)).get(SCHEDULED_COMPACTION_KEY):
            compact_revision, _, _ = parse_record_key(compaction)
            revision = max(revision, compact_revision)
    return revision, list(kvs_by_key.values())


def observe_snapshot(ledger: Ledger, source: str, snapshot: bytes, revision_min: int) -> None:
    """Check that a snapshot is whole and recent enough, and add its keys to the ledger."""
    check_digest(source, snapshot)
    with NamedTemporaryFile(prefix="storm-") as file:
        Path(file.name).write_bytes(snapshot)
        revision, kvs = read_snapshot(file.name)
    check_revision(source, revision, revision_min)
    ledger.observe(source, revision, kvs)
