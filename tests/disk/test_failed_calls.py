"""
One file operation fails, once, and the process lives on.

The procedure then fails with that error or succeeds, and the member starts with every acknowledged write.
The long tests fail every call of every procedure.  The others take the calls that are most often mishandled.
"""

import shutil
from contextlib import closing, contextmanager
from dataclasses import replace
from random import Random

from tests.disk import test_power_loss
from tests.disk.harness import CONFIG, DiskMember
from tests.disk.mirror import ALL_CALLS, COMMITS, STATS, SYNCS, check_failed_calls
from tests.disk.test_power_loss import PowerLossCase, with_berkeleydb
from tests.tiers import extended, if_long
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data.store.cleanup import remove_inactive_stores
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.raft.types import Entry, Message, MessageType

LEADER, LEADER_TERM = 2, 100


class FailingCalls:
    """Fails the calls of a power loss test's operation, instead of cutting the power."""

    def check(self, operation, after_restart):
        check_failed_calls(self.root, operation, after_restart)


@if_long
class StartupTests(FailingCalls, test_power_loss.StartupTests):
    pass


@if_long
class ConversionTests(FailingCalls, test_power_loss.ConversionTests):
    pass


@if_long
class DefragmentationTests(FailingCalls, test_power_loss.DefragmentationTests):
    pass


@if_long
class ReceivedStoreTests(FailingCalls, test_power_loss.ReceivedStoreTests):
    pass


@if_long
class NewMemberTests(FailingCalls, test_power_loss.NewMemberTests):
    pass


@if_long
class RevisionBumpTests(FailingCalls, test_power_loss.RevisionBumpTests):
    pass


@extended
class BackupTests(FailingCalls, test_power_loss.BackupTests):
    pass


@extended
class RunningMemberTests(PowerLossCase):
    """
    A whole member on a real store, whose threads take turns with its writes.

    Attributes:
        acknowledged: The revision of each key that a client could see.
    """

    def setUp(self):
        super().setUp()
        self.acknowledged = {}

    def create(self):
        """Do not begin with etcd's data directory."""

    @contextmanager
    def running(self, backend):
        """Yield a member that serves.  Raise the error that has stopped it, if any."""
        flags = CONFIG.explicit_flags | {"backend-batch-interval"}
        config = replace(CONFIG, data_dir=str(self.data), backend=backend, explicit_flags=flags)
        member = DiskMember(LocalFiles(), config=config, segment_bytes=1 << 14)
        try:
            member.start()
            remove_inactive_stores(member.disk.directory.store)
            member.settle(lambda: member.is_serving or bool(member.stop_failures))
            self.observe(member)
            yield member
            self.observe(member)
        finally:
            try:
                member.stop_and_close()
            finally:
                for failure in member.stop_failures:
                    failure.raiseException()

    def observe(self, member):
        """Check that a member which still runs has all that it has shown, and add what it shows now."""
        if not member.stop_failures:
            found = member.revisions()
            self.assertEqual(self.acknowledged, {key: found.get(key) for key in self.acknowledged})
            self.assertEqual(list(range(2, member.store.revision + 1)), sorted(found.values()))
            self.acknowledged = found

    def put(self, member, count=1):
        """Write new keys, and let the time of a commit pass."""
        for _ in range(count):
            if not member.stop_failures:
                member.put(b"%d" % member.store.revision)
                member.end_turn()
                member.clock.advance(0.06)
                self.observe(member)

    def check_procedure(self, backend, procedure, names):
        """Run a procedure between a start and a stop of a member that has data."""
        initial, expected = dict(self.acknowledged), {}

        def operation():
            self.acknowledged = dict(initial)
            expected.clear()
            try:
                with self.running(backend) as member:
                    procedure(member)
            finally:
                expected.update(self.acknowledged)

        def after_restart(is_finished):
            self.acknowledged = dict(expected)
            with self.running(backend):
                pass

        check_failed_calls(self.root, operation, after_restart, names)

    def write_first_keys(self, backend):
        with self.running(backend) as member:
            self.put(member, 3)

    def check_restart(self, backend, names=ALL_CALLS):
        self.write_first_keys(backend)
        self.check_procedure(backend, lambda member: self.put(member, 10), names)  # past a raft snapshot

    def check_defragmentation(self, backend, names=ALL_CALLS):
        def defragment_under_writes(member):
            random = Random(0)

            def step():
                self.put(member)
                member.work(random)

            member.hold()
            try:
                member.wait_for(member.member.defragmentation.run(), step)
            finally:
                for _ in range(3):  # A later commit would keep the WAL from repairing a lost one.
                    step()

        self.write_first_keys(backend)
        self.check_procedure(backend, defragment_under_writes, names)

    def take_later_snapshot(self, backend, as_record_stream):
        """Return a snapshot of a store that has the member's next writes and some more, and its chunks."""
        data, acknowledged = self.data, dict(self.acknowledged)
        self.data = shutil.copytree(data, self.root / "leader")
        with self.running(backend) as leader:
            self.put(leader, 6)
            snapshot, image = leader.wait_for(leader.snapshot_transfer.create_db_snapshot(as_record_stream))
            with closing(image):
                chunks = list(image.chunks())
        shutil.rmtree(self.data)
        self.data, self.acknowledged = data, acknowledged
        return snapshot, chunks

    def check_installation(self, backend, as_record_stream, names=ALL_CALLS):
        self.write_first_keys(backend)
        snapshot, chunks = self.take_later_snapshot(backend, as_record_stream)

        def receive(member, message):
            stream_bytes = sum(map(len, chunks)) if as_record_stream else None
            sink = member.snapshot_transfer.sink(message, member.node.step, stream_bytes)
            try:
                for chunk in chunks:
                    sink.write(chunk)
            except BaseException:
                sink.abort()
                raise
            member.wait_for(sink.finish())

        def install_under_writes(member):
            member.hold()
            self.put(member, 3)  # Their commit is still in flight.
            header = {
                "to": member.member.clustering.receiver.member_id,
                "sender": LEADER,
                "term": LEADER_TERM,
            }
            message = Message(MessageType.SNAP, snapshot=snapshot, **header)
            try:
                receive(member, message)
            except OSError, MemberError:
                if not member.stop_failures:
                    receive(member, message)  # The leader tries again.
            term = snapshot.term
            for index in range(snapshot.index, snapshot.index + 8):
                request = InternalRaftRequest(put=PutRequest(key=b"later %d" % index))
                entry = Entry(LEADER_TERM, index + 1, request.SerializeToString())
                append = Message(MessageType.APP, log_term=term, index=index, entries=[entry], **header)
                member.node.step(append._replace(commit=entry.index))
                term = LEADER_TERM
                member.clock.advance(0.06)
                member.work()
                self.observe(member)
            member.settle(lambda: bool(member.stop_failures) or request.put.key in member.revisions())
            self.assertTrue(member.stop_failures or request.put.key in member.revisions())

        self.check_procedure(backend, install_under_writes, names)

    def test_failed_stat_or_sync_in_a_restart_loses_no_write(self):
        self.check_restart("lmdb", (*STATS, *SYNCS))

    def test_failed_commit_to_either_store_of_a_defragmentation_loses_no_write(self):
        self.check_defragmentation("lmdb", COMMITS)

    def test_failed_commit_or_sync_in_an_installation_loses_no_write(self):
        self.check_installation("lmdb", as_record_stream=True, names=(*COMMITS, *SYNCS))

    @if_long
    def test_no_failed_call_in_a_restart_loses_a_write(self):
        self.check_restart("lmdb")

    @if_long
    def test_no_failed_call_in_a_defragmentation_loses_a_write(self):
        self.check_defragmentation("lmdb")

    @if_long
    def test_no_failed_call_in_the_installation_of_a_record_stream_loses_a_write(self):
        self.check_installation("lmdb", as_record_stream=True)

    @if_long
    def test_no_failed_call_in_the_installation_of_a_snapshot_file_loses_a_write(self):
        self.check_installation("lmdb", as_record_stream=False)

    @with_berkeleydb
    def test_no_failed_call_in_a_defragmentation_of_berkeleydb_loses_a_write(self):
        self.check_defragmentation("berkeleydb")

    @with_berkeleydb
    def test_no_failed_call_in_an_installation_on_berkeleydb_loses_a_write(self):
        self.check_installation("berkeleydb", as_record_stream=True)
