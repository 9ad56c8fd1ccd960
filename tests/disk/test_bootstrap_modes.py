"""Bootstrapping a cluster, joining one, and ``--force-new-cluster``."""

from collections.abc import Callable, Sequence
from random import Random

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import JournalBackend
from twistedetcd.cluster.members import Member
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, MemberError, MemberRemovedError
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.member_data.initial_cluster import JoinInfo, compute_bootstrap_join_info
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Role,
    Snapshot,
)
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.machine import must_join_cluster
from twistedetcd.wal.log import SegmentedWAL
from twistedetcd.wal.opening import LogOptions

THREE_MEMBERS = "m1=http://a:1,m2=http://b:1,m3=http://c:1"
OPTIONS = LogOptions(run_in_worker=execute, segment_bytes=4096)


def config(*flags: str, cluster: str = THREE_MEMBERS) -> Config:
    """Return the configuration of the first of three members."""
    ours = ["--name=m1", "--data-dir=/d", "--initial-advertise-peer-urls=http://a:1", "--fsync-in=reactor"]
    return parse([*ours, f"--initial-cluster={cluster}", *flags], {}, lambda path: b"")


INITIAL_CLUSTER = compute_bootstrap_join_info(config())
M1, M2, M3 = (
    INITIAL_CLUSTER.local_member,
    *(member for member in INITIAL_CLUSTER.members if member.name != "m1"),
)
LEARNER = Member(0x44, ("http://d:1",), is_learner=True)


def conf_change_entry(term: int, index: int, kind: ConfChangeType, member: Member) -> Entry:
    """Return a log entry that changes the membership."""
    context = b"" if kind == ConfChangeType.REMOVE_NODE else member.to_conf_change_context()
    entry_type, data = encode_conf_change(ConfChange(0, kind, member.id, context))
    return Entry(term, index, data, entry_type)


class BareMember:
    """A started member that processes raft's output, without clients or peers."""

    def __init__(self, files: SimulatedFiles, config: Config, joined: JoinInfo | None = None) -> None:
        self.closers: list[Callable[[], object]] = []
        try:
            self.disk = MemberDisk(
                config,
                files,
                lambda directory: JournalBackend(files, directory),
                lambda directory: OPTIONS,
                self.closers,
                joined,
            )
            self.raft, self.storage = self.disk.raft(lambda n: 0)
        except BaseException:
            self.close()
            raise

    def process_ready(self) -> BareMember:
        """Process every `Ready`. A membership change that the backend already has is not applied again."""
        disk = self.disk
        while self.raft.has_ready():
            ready = self.raft.ready()
            disk.wal.save(ready.hard_state, ready.entries)
            if ready.hard_state is not None:
                self.storage.set_hard_state(ready.hard_state)
            self.storage.append(ready.entries)
            for entry in ready.committed:
                if entry.type:
                    change = decode_conf_change(entry)
                    assert isinstance(change, ConfChange)
                    if entry.index > disk.consistent_index.index and disk.cluster.apply(change) is not None:
                        change = ConfChange()
                    self.raft.apply_conf_change(change)
            self.raft.advance()
        return self

    def commit(self, index: int) -> BareMember:
        """Commit the backend with the given consistent index."""
        disk = self.disk
        disk.consistent_index.write(index, 1, self.raft.status().configuration)
        batch = disk.write_buffer.seal()
        assert batch is not None
        disk.backend.write(batch)
        disk.write_buffer.drop_committed_batch()
        return self

    def tick_past_election(self) -> BareMember:
        """Tick for long enough that a sole voter elects itself."""
        for _ in range(30):
            self.raft.tick()
            self.process_ready()
        return self

    def save_to_wal(self, state: HardState, entries: Sequence[Entry]) -> BareMember:
        """Save entries to the WAL as if a leader had sent them."""
        self.disk.wal.save(state, entries)
        return self

    def close(self) -> None:
        """Close everything in reverse order of opening."""
        while self.closers:
            self.closers.pop()()


class BootstrapCase(SynchronousTestCase):
    """Starts members on one simulated disk."""

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1))

    def start_member(
        self, *flags: str, joined: JoinInfo | None = None, cluster: str = THREE_MEMBERS
    ) -> BareMember:
        """Start a member that is closed when the test ends."""
        node = BareMember(self.files, config(*flags, cluster=cluster), joined)
        self.addCleanup(node.close)
        return node

    def startup_error(self, *flags: str, cluster: str = THREE_MEMBERS) -> str:
        """Return the error with which the member refuses to start."""
        return str(self.assertRaises(MemberError, BareMember, self.files, config(*flags, cluster=cluster)))


class InitialMemberTests(BootstrapCase):
    """An initial member of a three-member cluster."""

    def test_bootstrap_makes_all_initial_members_voters(self) -> None:
        """The member cannot become leader without the others."""
        node = self.start_member().process_ready()
        self.assertEqual((M1.id, INITIAL_CLUSTER.cluster_id), node.disk.identity)
        self.assertEqual(M1, node.disk.initial_member)
        self.assertEqual(sorted([M1, M2, M3]), node.disk.cluster.members)
        self.assertEqual(sorted([M1.id, M2.id, M3.id]), list(node.raft.status().configuration.voters))
        node.tick_past_election()
        self.assertNotEqual(Role.LEADER, node.raft.role)

    def test_restart_ignores_initial_cluster_flags(self) -> None:
        self.start_member().process_ready().commit(3).close()
        node = self.start_member(
            "--initial-cluster-state=existing", cluster="other=http://z:1"
        ).process_ready()
        self.assertEqual((M1.id, INITIAL_CLUSTER.cluster_id), node.disk.identity)
        self.assertEqual(sorted([M1, M2, M3]), node.disk.cluster.members)

    def test_empty_wal_bootstraps_again_only_with_the_same_flags(self) -> None:
        self.start_member().close()
        self.assertIn("is empty and belongs to member", self.startup_error("--initial-cluster-token=other"))
        self.assertEqual(3, len(self.start_member().process_ready().disk.cluster.members))

    def test_invalid_initial_cluster_creates_no_data_directory(self) -> None:
        self.assertRaises(ConfigError, BareMember, self.files, config(cluster="other=http://a:1"))
        self.assertFalse(self.files.exists("/d"))

    def test_member_refuses_to_start_if_cluster_version_is_newer(self) -> None:
        node = self.start_member().process_ready()
        node.disk.cluster.set_version("3.8.0")
        node.commit(3).close()
        self.assertIn(
            "is lower than determined cluster version 3.8.0; run `etcdctl downgrade enable 3.7`",
            self.startup_error(),
        )


class JoinTests(BootstrapCase):
    """A member that joins."""

    join_info = JoinInfo(LEARNER, tuple(sorted([LEARNER, M2])), 0x99)

    def test_only_a_new_member_of_an_existing_cluster_needs_a_member_list(self) -> None:
        existing = config("--initial-cluster-state=existing")
        self.assertEqual([True, False], [must_join_cluster(one, self.files) for one in (existing, config())])
        self.assertIn("no member list was fetched", self.startup_error("--initial-cluster-state=existing"))
        self.start_member("--initial-cluster-state=existing", joined=self.join_info).close()
        self.assertFalse(must_join_cluster(existing, self.files))

    def test_joining_member_adopts_assigned_ids_and_starts_with_empty_membership(self) -> None:
        node = self.start_member(
            "--initial-cluster-state=existing", joined=self.join_info
        ).tick_past_election()
        self.assertEqual((LEARNER.id, 0x99), node.disk.identity)
        self.assertEqual(LEARNER, node.disk.initial_member)
        self.assertEqual((ConfState(), Role.FOLLOWER), (node.raft.status().configuration, node.raft.role))
        self.assertEqual([], node.disk.cluster.members)

    def test_joining_member_can_restart_before_it_has_applied_its_own_addition(self) -> None:
        """Once that entry counts as applied, a backend that does not list the member is refused."""
        add, learn = ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE
        existing = "--initial-cluster-state=existing"
        entries = [conf_change_entry(1, 1, add, M2), Entry(2, 2)]
        self.start_member(existing, joined=self.join_info).save_to_wal(HardState(2, 0, 2), entries).close()
        self.start_member(existing).process_ready().commit(2).close()
        node = self.start_member(existing)
        self.assertEqual([M2], node.disk.cluster.members)
        node.save_to_wal(HardState(2, 0, 3), [conf_change_entry(2, 3, learn, LEARNER)]).close()
        self.start_member(existing).commit(3).close()
        self.assertIn("which the backend does not know", self.startup_error(existing))

    def test_removed_member_refuses_to_start(self) -> None:
        node = self.start_member().process_ready()
        node.disk.cluster.apply(ConfChange(0, ConfChangeType.REMOVE_NODE, M1.id))
        node.commit(3).close()
        for flags in ((), ("--force-new-cluster",)):
            self.assertRaises(MemberRemovedError, self.start_member, *flags)


class ForceNewClusterTests(BootstrapCase):
    """``--force-new-cluster`` removes all other members permanently."""

    remove, learn = ConfChangeType.REMOVE_NODE, ConfChangeType.ADD_LEARNER_NODE
    running: BareMember | None = None

    def restart(self, *flags: str, joined: JoinInfo | None = None) -> BareMember:
        """Close the running member, and start it again."""
        if self.running is not None:
            self.running.close()
        self.running = self.start_member(*flags, joined=joined)
        return self.running

    def assert_sole_voter(self, node: BareMember, removed: Sequence[Member]) -> None:
        """Check that raft and the membership have this member as the only voter, and that it leads."""
        node.process_ready()
        self.assertEqual(ConfState(voters=(M1.id,)), node.raft.status().configuration)
        self.assertEqual([M1], node.disk.cluster.members)
        self.assertEqual(sorted(member.id for member in removed), node.disk.cluster.removed)
        node.tick_past_election()
        self.assertEqual(Role.LEADER, node.raft.role)

    def test_force_new_cluster_removes_voters_and_learners_across_restarts(self) -> None:
        node = self.restart().process_ready().commit(3)
        entries = [
            conf_change_entry(1, 4, self.learn, LEARNER),
            conf_change_entry(1, 5, self.remove, M3),
            Entry(1, 6),
        ]
        node.save_to_wal(HardState(1, 0, 5), entries)
        self.assert_sole_voter(self.restart("--force-new-cluster"), [M2, M3, LEARNER])
        self.assert_sole_voter(self.restart(), [M2, M3, LEARNER])
        node = self.restart()
        self.assert_sole_voter(node, [M2, M3, LEARNER])
        index = node.raft.status().hard_state.commit
        node.commit(index)
        self.assert_sole_voter(self.restart(), [M2, M3, LEARNER])
        # Leaving the flag set has no further effect.
        self.assert_sole_voter(self.restart("--force-new-cluster"), [M2, M3, LEARNER])

    def test_force_new_cluster_removes_members_recorded_in_a_snapshot(self) -> None:
        node = self.start_member().process_ready()
        node.save_to_wal(
            HardState(1, 0, 5),
            [conf_change_entry(1, 4, self.learn, LEARNER), conf_change_entry(1, 5, self.remove, M3)],
        )
        node.close()
        node = self.start_member().process_ready().commit(5)
        snapshot = Snapshot(5, 1, node.raft.status().configuration)
        self.assertEqual((LEARNER.id,), snapshot.conf_state.learners)
        node.disk.snapshots.save(snapshot)
        node.disk.wal.save_snapshot(*snapshot[:3])
        node.close()
        for flags in (["--force-new-cluster"], [], []):
            node = self.restart(*flags)
            self.assertEqual(5, node.disk.snapshot.index)
            self.assert_sole_voter(node, [M2, M3, LEARNER])

    def test_force_new_cluster_promotes_a_learner_to_sole_voter(self) -> None:
        existing = "--initial-cluster-state=existing"
        ours = M1._replace(is_learner=True)
        log = [
            conf_change_entry(1, 1, ConfChangeType.ADD_NODE, M2),
            conf_change_entry(2, 2, self.learn, ours),
        ]
        node = self.restart(existing, joined=JoinInfo(ours, tuple(sorted([ours, M2])), 0x99))
        node.save_to_wal(HardState(2, 0, 2), log).process_ready()
        self.assert_sole_voter(self.restart(existing, "--force-new-cluster"), [M2])
        self.assert_sole_voter(self.restart(existing), [M2])

    def test_force_new_cluster_commits_the_uncommitted_wal_entries(self) -> None:
        self.start_member().process_ready().save_to_wal(
            HardState(1, 0, 3), [Entry(1, 4, b"a"), Entry(1, 5, b"b")]
        ).close()
        self.start_member("--force-new-cluster").close()
        wal = SegmentedWAL.open(self.files, "/d/member/wal", options=OPTIONS)
        recovered = wal.read_all()
        wal.close()
        self.assertEqual([1, 1, 2, 2], [entry.term for entry in recovered.entries[3:]])
        self.assertEqual(HardState(2, 0, 7), recovered.hard_state)

    def test_force_new_cluster_completes_removals_that_were_never_committed(self) -> None:
        removals = [conf_change_entry(1, 4, self.remove, M3), conf_change_entry(1, 5, self.remove, M2)]
        self.restart().process_ready().commit(3).save_to_wal(HardState(1, 0, 4), removals)
        self.restart("--force-new-cluster")
        self.assert_sole_voter(self.restart(), [M2, M3])

    def test_force_new_cluster_overwrites_a_joint_change_even_if_it_is_committed(self) -> None:
        kind, data = encode_conf_change(ConfChangeV2())
        self.restart().process_ready().commit(3).save_to_wal(HardState(1, 0, 4), [Entry(1, 4, data, kind)])
        self.assert_sole_voter(self.restart("--force-new-cluster"), [M2, M3])
        self.assert_sole_voter(self.restart(), [M2, M3])

    def test_force_new_cluster_survives_an_immediate_power_loss(self) -> None:
        self.start_member().process_ready().close()
        self.assertEqual(2, self.start_member("--force-new-cluster").raft.term)
        self.files = self.files.crashed(0.0)
        self.assert_sole_voter(self.start_member(), [M2, M3])
