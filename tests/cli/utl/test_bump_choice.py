"""Without flags, a restore or a recovery never issues a revision twice."""

import json
from types import SimpleNamespace

from twisted.internet.defer import inlineCallbacks
from twisted.trial.unittest import SynchronousTestCase

from tests.cli.utl.support import PEER_URL_PREFIX
from tests.cli.utl.test_histories import HistoryCase, member_flags
from tests.tiers import extended
from twistedetcd.cli.utl import restore, revision_bump
from twistedetcd.cli.utl.bump_choice import BumpFacts, choose_bump
from twistedetcd.cli.utl.members import open_member_data_dir
from twistedetcd.cli.utl.recover import read_surviving_member
from twistedetcd.cluster.member import Member
from twistedetcd.config import parse
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import read_history
from twistedetcd.member_data.initial_cluster import compute_bootstrap_join_info
from twistedetcd.member_data.wal_selection import raise_deferred_failure
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry

BILLION = 10**9
YEAR_SECONDS = 365 * 24 * 3600
REVISION, COMPACTED = 32, 12
"""Those of the snapshot of `HistoryCase`."""
TABLE = {
    "a snapshot file": (None, BumpFacts(), BILLION),
    "an earlier point": (None, BumpFacts(known_lag=7), BILLION + 7),
    "a point before two restores": (None, BumpFacts(known_lag=2 * BILLION), 3 * BILLION),
    "a point above the listing": (None, BumpFacts(known_lag=-7), BILLION),
    "an explicit 0": (0, BumpFacts(known_lag=2 * BILLION), 0),
    "an explicit amount": (5, BumpFacts(known_lag=7), 5),
    "the only voter": (None, BumpFacts(lost_voter_count=0), 0),
    "one of two voters": (None, BumpFacts(lost_voter_count=1), 0),
    "one of three voters": (None, BumpFacts(lost_voter_count=2), BILLION),
    "one of four voters": (None, BumpFacts(lost_voter_count=3), BILLION),
    "one of five voters": (None, BumpFacts(lost_voter_count=4), BILLION),
    "the learner of one voter": (None, BumpFacts(lost_voter_count=1, is_voter=False), BILLION),
    "the learner of two voters": (None, BumpFacts(lost_voter_count=2, is_voter=False), BILLION),
    "the only voter, on an old disk": (5, BumpFacts(lost_voter_count=0), 5),
    "one of three voters, known to be complete": (0, BumpFacts(lost_voter_count=2), 0),
}


class ChoiceTests(SynchronousTestCase):
    def test_each_case_has_its_bump(self):
        for name, (given, facts, expected) in TABLE.items():
            self.assertEqual(expected, choose_bump(given, facts), name)


class BumpCase(HistoryCase):
    def revision_of(self, directory):
        return json.loads(self.run_successfully("snapshot", "status", directory, "-w", "json"))["revision"]

    def recorded_bump(self, directory):
        return read_history(DataDirectory(directory), read_surviving_member(directory).cluster_id, None).bump

    @inlineCallbacks
    def assert_serves(self, directory, revision, compacted, *flags):
        etcd = yield self.start_member(directory, *flags)
        store = etcd.member.store
        self.assertEqual((revision, compacted), (store.revision, store.compact_revision))
        yield etcd.stopService()


@extended
class SnapshotRestoreTests(BumpCase):
    def set_clock(self, seconds_since_2026):
        self.patch(restore, "time", SimpleNamespace(time=lambda: 1_767_225_600 + seconds_since_2026))

    def test_second_restore_of_one_member_begins_above_the_writes_of_the_first(self):
        for seconds, revision in (YEAR_SECONDS, 316_360_000_000), (YEAR_SECONDS + 60, 316_360_600_000):
            self.set_clock(seconds)
            self.assertEqual(revision, self.revision_of(self.restore_snapshot(str(seconds))))

    def test_several_members_get_the_same_revision_whatever_their_clocks_show(self):
        for number in 1, 2:
            self.set_clock(number * YEAR_SECONDS)
            self.assertEqual(REVISION + BILLION, self.revision_of(self.restore_member(number)))

    @inlineCallbacks
    def test_default_adds_a_billion_and_compacts_also_with_only_mark_compacted(self):
        self.set_clock(-YEAR_SECONDS)
        for name, flags in {"plain": (), "marked": ("--mark-compacted",)}.items():
            directory = self.restore_snapshot(name, *flags)
            self.assertEqual((REVISION, REVISION + BILLION), self.recorded_bump(directory))
            yield self.assert_serves(directory, REVISION + BILLION, REVISION + BILLION)

    def test_bump_of_0_keeps_the_history(self):
        return self.assert_serves(self.restore_snapshot("kept", "--bump-revision=0"), REVISION, COMPACTED)

    def test_each_restore_of_a_restored_store_adds_only_a_billion(self):
        self.set_clock(0)
        directory = self.directory
        for count in 1, 2, 3:
            self.snapshot_path = self.mktemp()
            self.run_successfully("export", self.snapshot_path, f"--data-dir={directory}")
            directory = self.restore_snapshot(str(count))
            self.assertEqual(REVISION + count * BILLION, self.revision_of(directory))

    def test_only_a_default_bump_of_several_members_changes_the_cluster_id(self):
        def cluster_id(number, *flags):
            return read_surviving_member(self.restore_member(number, *flags)).cluster_id

        of_etcd = compute_bootstrap_join_info(parse(member_flags(1), {}, open)).cluster_id
        self.assertEqual(of_etcd, cluster_id(1, "--bump-revision=0"))
        self.assertEqual(of_etcd, cluster_id(1, f"--bump-revision={BILLION}", "--mark-compacted"))
        self.assertNotEqual(of_etcd, cluster_id(1))
        self.assertEqual(cluster_id(1), cluster_id(2))
        single = read_surviving_member(self.restore_snapshot("single")).cluster_id
        self.assertEqual(compute_bootstrap_join_info(parse([], {}, open)).cluster_id, single)

    def test_contradictory_flags_are_refused(self):
        for flags in (
            ("--mark-compacted=false",),
            ("--bump-revision=0", "--mark-compacted"),
            ("--bump-revision=5",),
            (f"--bump-revision={2**63}", "--mark-compacted"),
        ):
            line = "snapshot", "restore", self.snapshot_path, f"--data-dir={self.mktemp()}", *flags
            self.run_expecting_error(*line, status=128)


@extended
class RecoverTests(BumpCase):
    def restore_one_of(self, count):
        """Return the directory of a member of a cluster with ``count`` voters, which has its history."""
        cluster = ",".join(f"m{number}={PEER_URL_PREFIX}{number}" for number in range(1, count + 1))
        return self.restore_member(1, "--bump-revision=0", f"--initial-cluster={cluster}")

    def append_change(self, directory, kind, member_id):
        """Add an uncommitted membership change to the WAL."""
        member = Member(member_id, (f"{PEER_URL_PREFIX}9",), is_learner=kind != ConfChangeType.ADD_NODE)
        entry_type, data = encode_conf_change(ConfChange(0, kind, member_id, member.to_conf_change_context()))
        index = read_surviving_member(directory).last_index + 1
        with open_member_data_dir("lmdb", [f"--data-dir={directory}", *member_flags(1)]) as disk:
            state = disk.recovered.hard_state
            raise_deferred_failure(disk.wal.save(state, [Entry(state.term, index, data, entry_type)]))

    def will_bump(self, directory, *flags):
        plan = self.run_successfully("recover", directory, *flags)
        self.assertEqual("rises by" in plan, "will be discarded" in plan)
        return "rises by" in plan

    def test_only_a_survivor_that_a_quorum_could_leave_out_is_bumped(self):
        bumps = {count: self.will_bump(self.restore_one_of(count)) for count in (1, 2, 3, 4)}
        self.assertEqual({1: False, 2: False, 3: True, 4: True}, bumps)

    def test_changes_that_only_the_wal_has_count(self):
        for kind, is_own, expected in (
            (ConfChangeType.ADD_NODE, False, True),
            (ConfChangeType.ADD_LEARNER_NODE, False, False),
            (ConfChangeType.REMOVE_NODE, True, True),
        ):
            directory = self.restore_one_of(2)
            self.append_change(directory, kind, read_surviving_member(directory).member.id if is_own else 9)
            self.assertEqual(expected, self.will_bump(directory), kind)

    def test_flags_override_the_choice(self):
        self.assertFalse(self.will_bump(self.restore_one_of(3), "--bump-revision=0"))
        self.assertTrue(self.will_bump(self.restore_one_of(1), "--mark-compacted"))

    def test_second_recovery_neither_bumps_again_nor_forgets_the_first_bump(self):
        directory = self.restore_one_of(3)
        for _ in range(2):
            self.run_successfully("recover", directory, "--yes")
            self.assertEqual((REVISION, REVISION + BILLION), self.recorded_bump(directory))
        return self.assert_serves(directory, REVISION + BILLION, REVISION + BILLION)

    def test_recovery_that_failed_after_removing_the_voters_still_bumps_when_it_is_repeated(self):
        def fail(disk):
            raise MemberError("no space")

        directory, patch = self.restore_one_of(3), self.patch(revision_bump, "_discard_entries", fail)
        self.assertIn("run the command again", self.run_expecting_error("recover", directory, "--yes"))
        self.assertEqual((), read_surviving_member(directory).other_members)
        patch.restore()
        self.run_successfully("recover", directory, "--yes")
        self.assertEqual(REVISION + BILLION, self.revision_of(directory))
