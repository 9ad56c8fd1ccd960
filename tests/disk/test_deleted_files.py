"""A single member whose files are deleted refuses writes, and stays up so that its data can be saved."""

import shutil
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest import skipIf

from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import CONFIG, DiskMember
from tests.examples import install_plugins
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.backends import berkeleydb
from twistedetcd.errors import BackendError, CorruptError
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.pb import raft_internal_pb2
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.integrity.only_copy import CHECK_SECONDS
from twistedetcd.testing.simulated_files import SimulatedFiles

SNAPSHOT_COUNT = 10


class DeletionCase(SynchronousTestCase):
    def start(self, files, config):
        self.member = DiskMember(files, SNAPSHOT_COUNT, config=config, segment_bytes=1 << 16).start()
        self.addCleanup(self.member.close)
        self.member.settle(lambda: self.member.is_serving)
        self.put()

    def wait(self, client):
        self.member.settle(lambda: client.outcome is not None)
        return client.outcome

    def put(self):
        self.member.clock.advance(2 * CHECK_SECONDS)
        self.assertIsInstance(self.wait(self.member.put(b"key")), bytes)

    def assert_refuses_writes_and_saves_a_snapshot(self):
        error = self.assertRaises(CorruptError, self.put)
        self.assertIn("snapshot save", error.message)
        _, image = self.member.wait_for(self.member.member.create_db_snapshot())
        self.assertIn(b"key", b"".join(image.chunks()))
        image.close()
        self.assertTrue(self.member.is_serving)


class SimulatedDiskTests(DeletionCase):
    def setUp(self):
        self.files = SimulatedFiles(Random(0))
        self.start(self.files, CONFIG)

    def delete(self):
        self.files.remove_directory(CONFIG.data_dir)
        self.member.clock.advance(2 * CHECK_SECONDS)

    def test_writes_of_any_kind_are_refused(self):
        self.delete()
        self.assert_refuses_writes_and_saves_a_snapshot()
        self.assertRaises(CorruptError, self.member.propose, kinds.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1))
        self.assertRaises(CorruptError, self.member.propose, kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest())

    def test_logins_are_served_and_cause_no_raft_snapshot(self):
        self.delete()
        saves = []
        self.patch(self.member.snapshotter, "save", saves.append)
        for _ in range(2 * SNAPSHOT_COUNT):
            login = self.member.propose(kinds.AUTHENTICATE, raft_internal_pb2.InternalAuthenticateRequest())
            self.assertIsNotNone(self.wait(login))
        self.assertEqual([], saves)

    def test_deletion_during_a_raft_snapshot_does_not_stop_the_member(self):
        self.member.worker.holding = True
        for _ in range(SNAPSHOT_COUNT):
            self.member.put(b"key")
            self.member.end_turn()
        self.assertTrue(self.member.worker.held)
        self.delete()
        while self.member.work():
            self.member.end_turn()
        self.assert_refuses_writes_and_saves_a_snapshot()


@extended
class LMDBTests(DeletionCase):
    backend = "lmdb"
    store_file = "db"

    def setUp(self):
        install_plugins(self)
        self.data = Path(self.mktemp()).absolute()
        self.start(LOCAL_FILES, replace(CONFIG, data_dir=str(self.data), backend=self.backend))

    def defragment(self):
        self.member.wait_for(self.member.member.defragmentation.run(), self.put_without_waiting)

    def put_without_waiting(self):
        self.member.clock.advance(2 * CHECK_SECONDS)
        self.member.put(b"key")

    def delete_the_store_file(self):
        [path] = self.data.glob(f"member/snap/**/{self.store_file}")
        path.unlink()

    def test_deleted_directory(self):
        shutil.rmtree(self.data)
        self.assert_refuses_writes_and_saves_a_snapshot()

    def test_deleted_store_file(self):
        self.delete_the_store_file()
        self.assert_refuses_writes_and_saves_a_snapshot()

    def test_defragmentation_refuses_no_write_and_its_store_is_checked_next(self):
        self.member.hold()
        self.defragment()
        self.member.settle(lambda: not self.member.work())
        self.put()
        self.delete_the_store_file()
        self.assert_refuses_writes_and_saves_a_snapshot()


@skipIf(berkeleydb.db is None, "needs berkeleydb")
class BerkeleyDBTests(LMDBTests):
    backend = "berkeleydb"
    store_file = berkeleydb.BERKELEYDB_FILE_NAME


@extended
class PluginThatCannotReadTests(DeletionCase):
    """The example backend opens its file for each reader, which a commit needs too."""

    def test_failed_snapshot_leaves_the_member_running_for_a_dump(self):
        install_plugins(self)
        data = Path(self.mktemp()).absolute()
        self.start(LOCAL_FILES, replace(CONFIG, data_dir=str(data), backend="sqlite"))
        self.member.wait_for(self.member.member.create_db_snapshot())[1].close()  # commits the put
        shutil.rmtree(data)
        self.wait(self.member.propose(kinds.AUTHENTICATE, raft_internal_pb2.InternalAuthenticateRequest()))
        self.assertRaises(BackendError, self.member.wait_for, self.member.member.create_db_snapshot())
        self.assertTrue(self.member.is_serving)
        self.assertRaises(BackendError, self.member.close)  # Its last commit cannot be avoided.
