"""The offline tools record the history that they begin, and keep histories apart."""

import shutil
from contextlib import closing
from pathlib import Path

from twisted.internet.defer import ensureDeferred, inlineCallbacks

from tests.cli.utl.support import PEER_URL_PREFIX, UtlCase
from tests.service.support import propose, put
from tests.tiers import extended
from twistedetcd.backends import berkeleydb
from twistedetcd.backends.lmdb import LMDBBackend
from twistedetcd.cli.utl.logs import read_wal
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.cli.utl.recover import read_surviving_member
from twistedetcd.client.inspection.history import ChangeFilter, KeyHistory
from twistedetcd.cluster.member import Member
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.errors import DataMissingError, MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import write_membership_notes
from twistedetcd.member_data.wal_selection import raise_deferred_failure
from twistedetcd.mvcc.revision import record_key
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry, Snapshot
from twistedetcd.schema import KEY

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


@extended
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

    @inlineCallbacks
    def test_term_of_a_single_member_starts_at_its_bumped_revision(self):
        """Patroni ignores a member whose term is below one that it has seen under that cluster ID."""
        for bump in 1000, 2**40:
            directory = self.restore_snapshot(str(bump), f"--bump-revision={bump}", "--mark-compacted")
            log = read_wal(DataDirectory(directory).wal, 0)
            self.assertEqual({1}, {one.term for one in (*log.entries, log.snapshots[-1])})
            for elections in 1, 2:
                etcd = yield self.start_member(directory)
                self.assertEqual(etcd.member.store.revision + elections, etcd.member.node.raft.term)
                yield etcd.stopService()

    def test_term_starts_at_one_without_a_bump_or_in_a_larger_cluster(self):
        """With a higher term, a member that is restored by mistake would depose the running leader."""
        one_of_three = self.restore_member(1, "--bump-revision=1000", "--mark-compacted")
        for directory in self.restore_snapshot("single", "--bump-revision=0"), one_of_three:
            self.assertEqual(1, read_wal(DataDirectory(directory).wal, 0).hard_state.term)


@extended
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

    def test_only_a_recovered_member_may_take_the_address_of_another(self):
        directory = self.restore_member(1)
        moved = [f"--data-dir={directory}", *member_flags(2)]
        with self.assertRaisesRegex(MemberError, "another member"), open_member_data_dir("lmdb", moved):
            pass
        self.run_successfully("recover", "--yes", directory)
        with open_member_data_dir("lmdb", moved) as disk:
            self.assertEqual("m1", disk.cluster.member(disk.identity.node_id).name)

    def test_removal_frees_an_address_only_once_it_is_committed(self):
        """A new leader may overwrite the removal, and the other member would then still run there."""
        directory = self.restore_member(1)
        own, moved = ([f"--data-dir={directory}", *member_flags(number)] for number in (1, 2))
        with open_member_data_dir("lmdb", own) as disk:
            [other] = [member for member in disk.cluster.members if member.name == "m2"]
            kind, data = encode_conf_change(ConfChange(1, ConfChangeType.REMOVE_NODE, other.id))
            state = disk.recovered.hard_state
            removal = Entry(state.term, state.commit + 1, data, kind)
            raise_deferred_failure(disk.wal.save(state, [removal]))
        with self.assertRaisesRegex(MemberError, "another member"), open_member_data_dir("lmdb", moved):
            pass
        with open_member_data_dir("lmdb", own) as disk:
            raise_deferred_failure(disk.wal.save(state._replace(commit=removal.index), []))
        with open_member_data_dir("lmdb", moved) as disk:
            self.assertEqual("m1", disk.cluster.member(disk.identity.node_id).name)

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


@extended
class RevisionBumpTests(HistoryCase):
    """The member's revision is 32, and it is compacted at 12."""

    @inlineCallbacks
    def test_bump_keeps_the_history_unless_it_is_marked_compacted(self):
        keys = self.run_successfully("dump", self.directory, "", "--prefix").splitlines()[1:]
        for flags, revision, compacted in (((), 1032, 12), (("--mark-compacted",), 2033, 2033)):
            report = self.run_successfully("recover", self.directory, "--yes", "--bump-revision=1000", *flags)
            self.assertIn(f"Its revision is now {revision}.", report)
            etcd = yield self.started()
            self.assertEqual(compacted, etcd.member.store.compact_revision)
            yield put(etcd, b"z")
            self.assertEqual(revision + 1, etcd.member.store.revision)
            yield etcd.stopService()
            dumped = self.run_successfully("dump", self.directory, "", "--prefix").splitlines()
            self.assertEqual(keys[:-1], dumped[1:-2])

    @inlineCallbacks
    def test_watch_from_before_the_bump_skips_the_unused_revisions(self):
        self.run_successfully("recover", self.directory, "--yes", f"--bump-revision={10**15}")
        etcd = yield self.started()
        yield put(etcd, b"k9")
        changes = yield ensureDeferred(KeyHistory(etcd.client, b"k9", None).changes(ChangeFilter(since=30)))
        self.assertEqual([31, 10**15 + 33], [change.revision for change in changes])

    def term_after_bump(self, directory, amount):
        self.run_successfully("recover", directory, "--yes", f"--bump-revision={amount}")
        return read_wal(DataDirectory(directory).wal, 0).hard_state.term

    def add_learner_to_wal(self):
        learner = Member(9, (f"{PEER_URL_PREFIX}9",), is_learner=True)
        change = ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, learner.id, learner.to_conf_change_context())
        kind, data = encode_conf_change(change)
        index = read_surviving_member(self.directory).last_index + 1
        with open_member_data_dir("lmdb", [f"--data-dir={self.directory}"]) as disk:
            state = disk.recovered.hard_state._replace(commit=index)
            raise_deferred_failure(disk.wal.save(state, [Entry(state.term, index, data, kind)]))

    def test_term_of_a_single_member_rises_to_its_new_revision(self):
        """Patroni may have seen a restored member with the same cluster ID, whose term was its revision."""
        self.assertEqual(1032, self.term_after_bump(self.directory, 1000))

    def test_term_above_the_new_revision_stays(self):
        with open_member_data_dir("lmdb", [f"--data-dir={self.directory}"]) as disk:
            raise_deferred_failure(disk.wal.save(disk.recovered.hard_state._replace(term=5000), []))
        self.assertEqual(5000, self.term_after_bump(self.directory, 1000))

    def test_term_does_not_rise_to_the_revision_if_there_were_other_voters(self):
        self.assertLess(self.term_after_bump(self.restore_member(1), 1000), 1000)

    @inlineCallbacks
    def test_term_does_not_rise_to_the_revision_if_there_was_a_learner(self):
        self.add_learner_to_wal()
        etcd = yield self.started()
        yield etcd.stopService()
        self.assertEqual(1, len(read_surviving_member(self.directory).other_members))
        self.assertLess(self.term_after_bump(self.directory, 1000), 1000)

    def test_term_does_not_rise_to_the_revision_if_only_the_wal_has_another_member(self):
        self.add_learner_to_wal()
        self.assertEqual((), read_surviving_member(self.directory).other_members)
        self.assertLess(self.term_after_bump(self.directory, 1000), 1000)

    def test_log_cannot_rebuild_a_lost_store_without_its_bump(self):
        self.run_successfully("recover", self.directory, "--yes", "--bump-revision=1000")
        shutil.rmtree(DataDirectory(self.directory).store.path)
        self.assertRaises(DataMissingError, self.build().startService)

    def test_dry_run_and_refused_flags_change_nothing(self):
        before = read_surviving_member(self.directory)
        self.assertIn("rises by 5.", self.run_successfully("recover", self.directory, "--bump-revision=5"))
        for flag in ("--mark-compacted=false", f"--bump-revision={2**63}"):
            self.run_expecting_error("recover", self.directory, "--yes", flag, status=128)
        self.assertEqual(before, read_surviving_member(self.directory))


class ReceivedSnapshotTests(HistoryCase):
    """A tool that cannot read the store with which the member would start refuses."""

    def record_snapshot(self):
        with open_member_data_dir("lmdb", [f"--data-dir={self.directory}"]) as disk:
            state = disk.recovered.hard_state._replace(commit=500)
            snapshot = Snapshot(500, state.term, disk.consistent_index.conf_state)
            disk.snapshots.save(snapshot)
            raise_deferred_failure(disk.wal.save_snapshot(*snapshot[:3], state))
        return Path(disk.directory.store.path)

    def assert_refused(self, reason):
        data = f"--data-dir={self.directory}"
        for line in (
            ("export", self.mktemp(), data),
            ("migrate", "--target-version=3.5", data),
            ("hashkv", self.directory),
            ("snapshot", "status", f"{self.directory}/member/snap/db"),
            ("dump", self.directory, "k1"),
            ("recover", self.directory, "--yes"),
        ):
            self.assertIn(reason, self.run_expecting_error(*line))

    def test_store_that_is_older_than_the_wal_is_refused(self):
        self.record_snapshot()
        self.assert_refused("the store is outdated")

    def test_received_database_file_must_be_installed_first(self):
        (self.record_snapshot() / f"{500:016x}.snap.db").touch()
        self.assert_refused("start and stop its member")

    def test_received_store_is_refused_without_the_wal_and_is_what_salvage_reads(self):
        received = self.record_snapshot() / "store-9"
        received.mkdir()
        (received / "snapshot-index").write_text("500\n")
        with closing(LMDBBackend(str(received))) as backend:
            backend.write({KEY: {record_key(99, 0): KeyValue(key=b"received").SerializeToString()}})
        shutil.rmtree(DataDirectory(self.directory).wal)
        self.assert_refused("start and stop its member")
        self.assertIn("received", self.run_command("dump", self.directory, "", "--prefix", "--salvage")[1])
