"""The offline tools record the history that they begin, and keep histories apart."""

import shutil
from pathlib import Path

from twisted.internet.defer import inlineCallbacks

from tests.cli.utl.test_commands import PEER_URL_PREFIX, UtlCase
from tests.service.support import propose, put
from twistedetcd.backends import berkeleydb
from twistedetcd.cli.utl.logs import read_wal
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.cli.utl.recover import read_surviving_member
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import write_membership_notes
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest
from twistedetcd.raft.types import Entry
from twistedetcd.startup.restoring.new_cluster import raise_deferred_failure

INITIAL_CLUSTER = ",".join(f"m{number}={PEER_URL_PREFIX}{number}" for number in (1, 2, 3))


def member_flags(number):
    return (
        f"--name=m{number}",
        f"--initial-cluster={INITIAL_CLUSTER}",
        f"--initial-advertise-peer-urls={PEER_URL_PREFIX}{number}",
    )


def origin_of(directory):
    return read_surviving_member(directory).origin


class HistoryCase(UtlCase):
    def restore_member(self, number, *flags, source=""):
        directory = self.mktemp()
        line = ("snapshot", "restore", source or self.snapshot_path, f"--data-dir={directory}")
        self.run_successfully(*line, *member_flags(number), *flags)
        return directory

    def export(self):
        path = self.mktemp()
        self.run_successfully("export", path, f"--data-dir={self.directory}")
        return path


class RestoreTests(HistoryCase):
    @inlineCallbacks
    def test_equal_states_have_one_origin_whatever_the_file_and_the_backend(self):
        first = origin_of(self.restore_member(1))
        self.assertRegex(first, "^restored-[0-9a-f]{32}$")
        etcd = yield self.started()
        lease = yield etcd.client.lease(60)
        yield lease.revoke()  # The log has advanced, but the state is as before.
        yield etcd.stopService()
        later, store = self.export(), f"{self.directory}/member/snap/db"
        self.assertNotEqual(Path(self.snapshot_path).read_bytes(), Path(later).read_bytes())
        others = [
            self.restore_member(2, source=later),
            self.restore_member(3, "--skip-hash-check", source=store),
        ]
        if berkeleydb.db is not None:
            others.append(self.restore_member(2, "--backend=berkeleydb"))
        self.assertEqual({first}, set(map(origin_of, others)))

    @inlineCallbacks
    def test_another_key_lease_or_revision_gives_another_origin(self):
        directories = [
            self.restore_member(1),
            self.restore_member(1, "--bump-revision=10", "--mark-compacted"),
            self.restore_member(1, "--bump-revision=11", "--mark-compacted"),
        ]
        for change in (
            lambda etcd: put(etcd, b"more"),
            lambda etcd: propose(etcd, "lease_grant", LeaseGrantRequest(ID=8, TTL=1000)),
        ):
            etcd = yield self.started()
            yield change(etcd)
            yield etcd.stopService()
            directories.append(self.restore_member(1, source=self.export()))
        self.assertEqual(len(directories), len(set(map(origin_of, directories))))

    def test_each_restore_of_a_single_member_begins_another_history(self):
        self.assertNotEqual(origin_of(self.restore_snapshot("a")), origin_of(self.restore_snapshot("b")))


class RecoverTests(HistoryCase):
    def restore_cluster(self):
        return [self.restore_member(number) for number in (1, 2, 3)]

    def note_seed(self, directories, seed):
        notes = MembershipNotes(seed_urls=(f"{PEER_URL_PREFIX}{seed}",))
        for directory in directories:
            write_membership_notes(DataDirectory(directory), notes)

    def append_entry(self, directory, number):
        last = read_surviving_member(directory)
        state = read_wal(DataDirectory(directory).wal, 0).hard_state
        with open_member_data_dir("lmdb", [f"--data-dir={directory}", *member_flags(number)]) as disk:
            raise_deferred_failure(disk.wal.save(state, [Entry(index=last.last_index + 1, term=1)]))

    def test_seed_wins_a_tie(self):
        directories = self.restore_cluster()
        for seed, directory in enumerate(directories, 1):
            self.note_seed(directories, seed)
            self.assertIn(f"With --yes {directory} becomes", self.run_successfully("recover", *directories))
        self.assertIn("they join it.", self.run_successfully("recover", "--yes", *directories))

    def test_longer_log_wins_against_a_seed(self):
        directories = self.restore_cluster()
        self.note_seed(directories, 1)
        self.append_entry(directories[1], 2)
        report = self.run_successfully("recover", "--yes", *directories)
        self.assertIn(f"{directories[1]} is now a single-member cluster", report)
        self.assertIn("although it is not a seed", report)

    def test_directories_of_different_histories_are_refused(self):
        one, other = self.restore_member(1), self.restore_member(2, "--bump-revision=9", "--mark-compacted")
        origins = origin_of(one), origin_of(other)
        error = self.run_expecting_error("recover", "--yes", one, other)
        for text in ("different clusters", *origins):
            self.assertIn(text, error)
        self.assertEqual(origins, (origin_of(one), origin_of(other)))

    def test_separate_wals_are_named_in_the_order_of_the_directories(self):
        wals = self.mktemp(), self.mktemp()
        directories = [self.restore_member(number, f"--wal-dir={wal}") for number, wal in enumerate(wals, 1)]
        self.assertIn("pass --wal-dir", self.run_expecting_error("recover", *directories))
        report = self.run_successfully("recover", "--yes", f"--wal-dir={','.join(wals)}", *directories)
        self.assertIn("is now a single-member cluster", report)

    def test_directory_without_a_record_is_accepted(self):
        one, other = self.restore_member(1), self.restore_member(2)
        Path(DataDirectory(other).history_path).unlink()
        self.assertIn("With --yes", self.run_successfully("recover", one, other))

    def test_each_recovery_begins_another_history(self):
        one, copy = self.restore_member(1), self.mktemp()
        shutil.copytree(one, copy)
        origins = {origin_of(one)}
        for directory in (one, copy):
            self.run_successfully("recover", "--yes", directory)
            origins.add(origin_of(directory))
        self.assertEqual(3, len(origins))
