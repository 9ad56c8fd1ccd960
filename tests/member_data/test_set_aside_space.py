"""A damaged copy gives way when it alone keeps a member from getting its store; an intact one never does."""

from pathlib import Path

from twisted.internet.defer import inlineCallbacks
from twisted.logger import formatEvent

from tests.logs import captured_logs
from tests.service.support import ServiceCase
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.space import WAL_RESERVE_BYTES

COPY_BYTES = 1 << 20


class SetAsideSpaceTests(ServiceCase):
    @inlineCallbacks
    def setUp(self):
        super().setUp()
        yield (yield self.started()).stopService()
        self.damaged, self.replaced = (Path(self.directory, f"member.{x}-1") for x in ("damaged", "replaced"))
        for copy in (self.damaged, self.replaced):
            (copy / "snap").mkdir(parents=True)
            (copy / "snap/db").write_bytes(b"x" * COPY_BYTES)

    def set_free_bytes(self, size):
        self.patch(LocalFiles, "free_space", lambda *_: size + (0 if self.damaged.exists() else COPY_BYTES))

    def open(self, *flags):
        return open_member_data_dir("lmdb", [f"--data-dir={self.directory}", *flags])

    def require_space(self, size):
        self.set_free_bytes(100)
        with self.open() as disk:
            disk.require_snapshot_space(size, 0)

    def test_copy_stays_while_the_snapshot_fits(self):
        self.require_space(100)
        self.assertTrue(self.damaged.exists())

    def test_damaged_copy_gives_way_to_a_snapshot_and_that_is_logged(self):
        with captured_logs() as events:
            self.require_space(COPY_BYTES)
        self.assertFalse(self.damaged.exists())
        self.assertTrue(self.replaced.exists())
        self.assertIn(f"removing the damaged data in {self.damaged}", "".join(map(formatEvent, events)))

    def test_copies_stay_and_are_named_if_removing_the_damaged_one_is_not_enough(self):
        error = self.assertRaises(MemberError, self.require_space, COPY_BYTES * 3 // 2)
        for copy in (self.damaged, self.replaced):
            self.assertTrue(copy.exists())
            self.assertIn(f"{copy} holds", str(error))

    def test_damaged_copy_gives_way_to_the_wal_of_a_self_managing_member_only(self):
        self.set_free_bytes(WAL_RESERVE_BYTES - 1)
        with self.open():
            self.assertTrue(self.damaged.exists())
        with self.open("--initial-cluster-state=auto", "--initial-cluster=default=http://localhost:2380"):
            self.assertFalse(self.damaged.exists())
        self.assertTrue(self.replaced.exists())
