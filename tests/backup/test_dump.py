"""``twistedetcdutl dump`` on a snapshot that was restored from a backup."""

from pathlib import Path

from tests.backup.case import BackupCase, utl
from tests.tiers import extended
from twistedetcd.apply.request import DELETE_RANGE, PUT
from twistedetcd.client.inspection import parse_dump
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest


@extended
class SnapshotDumpTests(BackupCase):
    def setUp(self):
        super().setUp()
        self.start()
        for key, value in ((b"a/1", b"old"), (b"a/1", b"\xff"), (b"a/2", b""), (b"a/3", b""), (b"b", b"")):
            self.propose(PUT, PutRequest(key=key, value=value))
        self.propose(DELETE_RANGE, DeleteRangeRequest(key=b"a/2"))
        self.advance(10)
        self.stop()
        self.snapshot = Path(self.mktemp())
        utl("backup", "restore", self.source, f"--output={self.snapshot}")

    def test_dump_has_the_latest_value_of_each_selected_key_that_exists(self):
        for flags, expected in (((), {b"a/1": b"\xff", b"a/3": b""}), (("--match=*3",), {b"a/3": b""})):
            dump = parse_dump(utl("dump", self.snapshot, "a/", "--prefix", *flags).encode())
            self.assertEqual(expected, {key: record.value for key, record in dump.records.items()})
            self.assertEqual((7, None), (dump.revision, dump.cluster_id))

    def test_snapshot_with_a_changed_value_is_refused(self):
        self.snapshot.write_bytes(self.snapshot.read_bytes().replace(b"old", b"odd"))
        self.assertIn(
            "sha256", utl("dump", self.snapshot, "a/", "--prefix", succeeds=False).lower().replace("-", "")
        )
