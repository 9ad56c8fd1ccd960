"""Startup when the WAL, the snapshots or the backend are intact, damaged or missing."""

import dataclasses
import errno
import os
from contextlib import closing
from random import Random
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import CONFIG, DiskMember, RecordingClient
from tests.logs import captured_logs
from tests.server.harness import Client
from tests.tiers import LONG, extended
from twistedetcd.apply import request as kinds
from twistedetcd.backends.checksummed import ChecksummedBackend
from twistedetcd.errors import Code, MemberError, StoreDamagedError
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.files.wal_type import wal_type_path
from twistedetcd.member_data import old_wal
from twistedetcd.mvcc.revision import record_key
from twistedetcd.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from twistedetcd.raft.types import ConfState, Snapshot
from twistedetcd.record_checksum import read_stored_checksum, verify_store
from twistedetcd.schema import CONSISTENT_INDEX, KEY, META, SCHEDULED_COMPACTION_KEY
from twistedetcd.server.storage.committer import SMALL_BATCH_SECONDS
from twistedetcd.snap.files import SnapshotFiles
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.wal.opening import make_directory
from twistedetcd.wal.reading import verify
from twistedetcd.wal.segments import list_segments

DATA = "/var/lib/one"
WAL, SNAP = f"{DATA}/member/wal", f"{DATA}/member/snap"
FIRST_SEGMENT = f"{WAL}/0000000000000000-0000000000000000.wal"


class DiskCase(SynchronousTestCase):
    """
    Members on a simulated disk.

    Attributes:
        files: The disk.
        acknowledged: The revision of each key whose put was acknowledged.
    """

    def setUp(self) -> None:
        self.files = SimulatedFiles(Random(1))
        self.acknowledged: dict[bytes, int] = {}
        self.start_count = 0

    def start(self, **options: Any) -> DiskMember:
        """Start a member, and check that it serves and has every acknowledged put."""
        self.start_count += 1
        member = DiskMember(self.files, life=self.start_count, **options).start()
        member.settle(lambda: bool(member.is_serving or member.stop_failures))
        self.assertEqual([], member.stop_failures)
        self.assertEqual(self.acknowledged, member.revisions())
        return member

    def put(self, member: DiskMember, count: int = 1, size: int = 100) -> None:
        """Put new keys, one per reactor turn."""
        for _ in range(count):
            key = b"%d" % len(self.acknowledged)
            client = RecordingClient(key, self.acknowledged)
            member.propose(kinds.PUT, PutRequest(key=key, value=b"v" * size), client)
            member.end_turn()
            self.assertIsInstance(client.outcome, bytes)

    def crash(self, keep_probability: float = 0.0) -> None:
        """Crash the machine, keeping unsynced data with the given probability."""
        self.files = self.files.crashed(keep_probability)

    def run_and_crash(self, puts: int = 30, **options: Any) -> None:
        """Run a member until it has snapshots and several segments, then crash."""
        member = self.start(**options)
        self.put(member, puts)
        member.clock.advance(0.1)
        self.crash()

    def startup_error(self, **options: Any) -> str:
        """Return the error with which the member refuses to start."""
        with self.assertRaises(MemberError) as caught:
            DiskMember(self.files, **options)
        return str(caught.exception)

    def fail_operation(self, operation: str, suffix: str, code: int) -> None:
        """From now on, fail one operation on all paths with the given suffix."""

        def refuse(what: str, path: str) -> None:
            if what == operation and path.endswith(suffix):
                raise OSError(code, os.strerror(code), path)

        self.files.before_operation_hooks.append(refuse)

    def snapshots(self) -> list[str]:
        """The names of the snapshot files, the newest first."""
        return [name for name in self.files.list(SNAP) if name.endswith(".snap")][::-1]


class RestartTests(DiskCase):
    """Each combination of present and missing files."""

    def test_first_put_of_a_new_member_survives_a_crash(self) -> None:
        self.put(self.start())
        self.crash()
        self.start()

    def test_restart_replays_only_entries_after_the_snapshot(self) -> None:
        self.run_and_crash(30)
        member = self.start()
        self.assertGreater(member.disk.snapshot.index, 20)
        self.assertLess(member.raft.status().applied - member.disk.snapshot.index, 15)
        self.put(member, 30)
        self.crash()
        self.start()

    def test_restart_without_a_snapshot_replays_the_whole_wal(self) -> None:
        self.run_and_crash(30, snapshot_count=1000)
        self.assertEqual(0, self.start(snapshot_count=1000).disk.snapshot.index)

    def test_uncommitted_backend_batches_are_replayed_from_the_wal(self) -> None:
        member = self.start()
        self.put(member, 30)
        member.writer.holding = True
        self.put(member, 5)
        self.crash()
        self.start()

    def test_restart_without_snapshot_files_needs_the_first_wal_segment(self) -> None:
        self.run_and_crash(100)
        for name in self.snapshots():
            self.files.remove(f"{SNAP}/{name}")
        left = self.files
        self.assertEqual(0, self.start().disk.snapshot.index)
        self.files = left.crashed()
        for name in (*self.snapshots(), f"../wal/{FIRST_SEGMENT[-37:]}"):
            self.files.remove(f"{SNAP}/{name}")
        begin = list_segments(self.files, WAL)[0].first_index
        self.assertEqual(
            f"no snapshot in {SNAP} is usable: The WAL in {WAL} begins at index {begin}, after index 0; "
            "replace this member or restore a backup",
            self.startup_error(),
        )

    def test_damaged_snapshot_is_set_aside_and_an_older_one_is_used(self) -> None:
        self.run_and_crash(30)
        newest, older, *_ = self.snapshots()
        self.files.open(f"{SNAP}/{newest}").write(12, b"\xff")
        member = self.start()
        self.assertIn(f"{newest}.broken", self.files.list(SNAP))
        self.assertEqual(int(older[17:33], 16), member.disk.snapshot.index)

    def test_snapshot_unknown_to_the_wal_is_skipped_but_not_deleted(self) -> None:
        self.run_and_crash(30)
        SnapshotFiles(self.files, SNAP).save(Snapshot(5000, 9, ConfState((1, 2))))
        with captured_logs() as events:
            member = self.start()
        [event] = [event for event in events if event["log_format"].startswith("skipped snapshot")]
        self.assertEqual(("info", 5000), (event["log_level"].name, event["index"]))
        self.assertLess(member.disk.snapshot.index, 100)
        self.assertEqual(5000, member.disk.snapshots.list()[0][0])

    def test_lost_backend_is_rebuilt_only_if_no_snapshot_was_taken(self) -> None:
        self.run_and_crash(30)
        self.files.remove(f"{SNAP}/journal")
        index = int(self.snapshots()[0][17:33], 16)
        self.assertEqual(
            f"the WAL begins after the snapshot at {index}, but the backend has applied only 0: "
            "the backend is lost, of another member, or not the one that --backend names; "
            "check --data-dir and --backend, or replace this member",
            self.startup_error(),
        )
        self.setUp()
        self.run_and_crash(30, snapshot_count=1000)
        self.files.remove(f"{SNAP}/journal")
        self.start()

    def test_backend_without_a_wal_is_refused(self) -> None:
        self.run_and_crash(30)
        self.files.remove_directory(WAL)
        self.assertEqual(
            f"{SNAP} holds a store, but {WAL} holds no WAL; check --wal-dir, or replace this member",
            self.startup_error(),
        )

    def test_wal_that_ends_before_the_applied_index_is_refused(self) -> None:
        self.run_and_crash(30)
        last = list_segments(self.files, WAL)[-1]
        self.files.remove(f"{WAL}/{last}")
        self.assertRegex(
            self.startup_error(), "the backend has applied entry 3[0-9], but the WAL ends at [0-9]+: "
        )

    def test_crash_before_the_first_raft_state_is_saved_keeps_the_member_identity(self) -> None:
        member = DiskMember(self.files)
        identity = member.disk.identity
        self.crash()
        member = self.start()
        self.assertEqual(identity, member.disk.identity)
        self.put(member)
        self.crash()
        self.start()

    @extended
    def test_restart_syncs_directories_that_a_killed_process_left_unsynced(self) -> None:
        for step in range(12):
            self.setUp()
            self.files.fail_writes_after(step)
            with self.assertRaises(OSError):
                DiskMember(self.files)
            self.files.before_operation_hooks.clear()
            self.files.release_all_locks()
            self.put(self.start())
            self.crash()
            self.start()

    def test_existing_data_directory_in_an_unreadable_parent_is_accepted(self) -> None:
        self.files.make_directory(DATA)

        def refuse(what: str, path: str) -> None:
            if (what, path) == ("sync_directory", os.path.dirname(DATA)):
                raise PermissionError(errno.EACCES, "Permission denied", path)

        self.files.before_operation_hooks.append(refuse)
        self.put(self.start())

    def test_creating_a_data_directory_in_an_unreadable_parent_fails(self) -> None:
        """The parent cannot be synced, so a crash could lose the new directory."""

        def refuse(what: str, path: str) -> None:
            if (what, path) == ("sync_directory", os.path.dirname(DATA)):
                raise PermissionError(errno.EACCES, "Permission denied", path)

        self.files.before_operation_hooks.append(refuse)
        with self.assertRaises(PermissionError):
            DiskMember(self.files)

    def test_applied_index_read_after_a_kill_survives_a_later_crash(self) -> None:
        member = self.start(snapshot_count=1000)
        member.clock.advance(0.1)
        self.put(member, 60)
        self.fail_operation("sync", "journal", errno.EIO)
        member.clock.advance(SMALL_BATCH_SECONDS + 0.1)
        self.assertEqual(1, len(member.stop_failures))
        self.files.before_operation_hooks.clear()
        self.files.release_all_locks()
        applied = DiskMember(self.files, life=5).disk.consistent_index.index
        self.assertGreater(applied, 60)
        self.crash()
        self.assertEqual(applied, DiskMember(self.files, life=6).disk.consistent_index.index)
        self.crash()
        self.start()

    @extended
    def test_startup_makes_an_unsynced_copy_of_the_data_directory_durable(self) -> None:
        for snapshot_count in (50, 1000):
            self.setUp()
            self.run_and_crash(200, snapshot_count=snapshot_count)
            source, self.files = self.files, SimulatedFiles(Random(2))
            for directory in (WAL, SNAP):
                make_directory(self.files, directory)
                for name in source.list(directory):
                    original = source.open(f"{directory}/{name}")
                    copy = self.files.open(f"{directory}/{name}", create=True)
                    copy.write(0, original.read(0, original.size()))
                    copy.close()
            self.start(snapshot_count=1000)
            self.crash()
            self.start()

    def test_wal_directory_can_be_a_mount_point_with_lost_and_found(self) -> None:

        def refuse(what: str, path: str) -> None:
            if what in ("rename", "remove_directory") and path == "/mnt/log":
                raise OSError(errno.EBUSY, os.strerror(errno.EBUSY), path)

        self.files.make_directory("/mnt/log/lost+found")
        self.files.sync_directory("/mnt/log")
        self.files.before_operation_hooks.append(refuse)
        config = dataclasses.replace(CONFIG, wal_dir="/mnt/log")
        self.run_and_crash(30, config=config)
        self.start(config=config)
        self.assertIn("lost+found", self.files.list("/mnt/log"))

    def test_wal_dir_puts_the_wal_outside_the_data_directory(self) -> None:
        config = dataclasses.replace(CONFIG, wal_dir="/mnt/log/wal")
        self.run_and_crash(30, config=config)
        self.assertTrue(self.files.exists("/mnt/log/wal"))
        self.assertFalse(self.files.exists(WAL))
        self.start(config=config)

    def test_member_restarts_after_purging_to_one_segment_and_one_snapshot(self) -> None:
        member = self.start(files_kept=1)
        self.put(member, 200)
        member.clock.advance(31.0)
        self.assertEqual((1, 1), (len(list_segments(self.files, WAL)), len(self.snapshots())))
        self.crash()
        self.start(files_kept=1)


class LostRecordTests(DiskCase):
    """A record disappears from a store whose compaction is unfinished."""

    def setUp(self) -> None:
        super().setUp()
        member = self.start()
        self.put(member, 3)
        member.close()
        with closing(ChecksummedBackend(JournalBackend(self.files, SNAP), SNAP)) as backend:
            backend.verify()
            backend.write({META: {SCHEDULED_COMPACTION_KEY: record_key(2, 0)}})
            backend.target.write({KEY: {record_key(3, 0): None}})

    def test_start_reports_damage_if_the_wal_type_rules_out_the_first_releases(self) -> None:
        self.assertRaises(StoreDamagedError, DiskMember, self.files)

    def test_start_without_the_wal_type_excuses_it_and_leaves_a_checksum_that_needs_no_excuse(self) -> None:
        self.files.remove(wal_type_path(WAL))
        disk = DiskMember(self.files).disk
        with closing(disk.backend.read()) as view:
            self.assertEqual(read_stored_checksum(view), verify_store(view, SNAP, excuses_compaction=False))
        self.assertFalse(self.files.exists(wal_type_path(WAL)))


class StaleDefaultWALTests(DiskCase):
    """The member has moved to a ``--wal-dir``, and a copy of its WAL has stayed in ``member/wal``."""

    config = dataclasses.replace(CONFIG, wal_dir="/mnt/log")

    def setUp(self) -> None:
        super().setUp()
        self.run_and_crash(30)
        make_directory(self.files, "/mnt/log")
        for name in self.files.list(WAL):
            content = read_file(self.files, f"{WAL}/{name}")
            replace_file(self.files, f"/mnt/log/{name}", content)

    def crash_during_a_snapshot(self) -> None:
        """Leave the store at a snapshot that has a file, but no record in the WAL."""
        member = self.start(config=self.config)
        self.put(member, 3)
        member.close()
        mark = member.disk.consistent_index
        member.disk.snapshots.save(Snapshot(mark.index, mark.term, mark.conf_state, b"data"))
        self.crash()

    def test_member_starts_without_scanning_the_stale_wal(self) -> None:
        self.patch(old_wal, "read_snapshots", unused := mock.Mock())
        self.run_and_crash(30, config=self.config)
        self.start(config=self.config)
        unused.assert_not_called()

    def test_member_starts_after_a_crash_during_a_snapshot(self) -> None:
        self.crash_during_a_snapshot()
        self.start(config=self.config)

    def test_member_starts_and_warns_if_the_stale_wal_is_unreadable(self) -> None:
        self.crash_during_a_snapshot()
        self.patch(old_wal, "read_snapshots", mock.Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with captured_logs() as events:
            self.start(config=self.config)
        self.assertIn(
            f"cannot compare the WAL with the one in {WAL}: [Errno 5] Input/output error",
            [formatEvent(event) for event in events],
        )


class StartupErrorTests(DiskCase):
    """The exact error that an operator sees when a data directory is unusable."""

    def test_foreign_file_in_the_wal_directory_is_reported_and_kept(self) -> None:
        self.files.make_directory(WAL)
        self.files.open(f"{WAL}/notes.txt", create=True)
        self.assertEqual(
            f"The WAL directory {WAL} must be empty, but contains notes.txt", self.startup_error()
        )
        self.assertEqual(["notes.txt"], self.files.list(WAL))

    def test_locked_wal_error_names_the_segment(self) -> None:
        self.start()
        self.assertEqual(
            f"The WAL segment {FIRST_SEGMENT} is in use by another process; stop that process first",
            self.startup_error(),
        )

    def test_unreadable_wal_error_names_the_directory(self) -> None:
        self.run_and_crash(3)

        def refuse(what: str, path: str) -> None:
            if path == WAL:
                raise PermissionError(errno.EACCES, "Permission denied", path)

        self.files.before_operation_hooks.append(refuse)
        with self.assertRaises(PermissionError) as caught:
            DiskMember(self.files)
        self.assertEqual(f"[Errno 13] Permission denied: '{WAL}'", str(caught.exception))

    def test_corrupt_record_is_reported_with_its_offset_and_left_unchanged(self) -> None:
        self.run_and_crash(5)
        file = self.files.open(FIRST_SEGMENT)
        at = file.read(0, 4096).index(b"v" * 100) + 50
        file.write(at, b"\x01")
        before = file.read(0, 4096)
        self.assertRegex(
            self.startup_error(),
            f"^{FIRST_SEGMENT} is corrupt at offset [0-9]+: the checksum does not match$",
        )
        self.assertEqual(before, file.read(0, 4096))

    def test_full_disk_at_first_start_names_the_file_and_allows_a_retry(self) -> None:
        self.files.capacity_bytes = 3000
        with self.assertRaises(OSError) as caught:
            DiskMember(self.files)
        path = f"{WAL}/0.tmp"
        self.assertEqual(f"[Errno 28] No space left on device: '{path}'", str(caught.exception))
        self.files.capacity_bytes = None
        self.crash()
        self.put(self.start())


@extended
class BadDiskTests(DiskCase):
    """A disk error stops the member with a one-line reason, and loses no acknowledged write."""

    def assert_stops(self, member: DiskMember, pattern: str) -> None:
        """Check that the member stops for the given reason, and restarts with every acknowledged put."""
        for _ in range(400):
            if member.failures:
                break
            key = b"%d" % len(self.acknowledged)
            client = RecordingClient(key, self.acknowledged)
            member.propose(kinds.PUT, PutRequest(key=key, value=b"v" * 100), client)
            member.clock.advance(0.05)
        [failure] = member.failures
        self.assertRegex(failure.getErrorMessage(), pattern)
        self.files.before_operation_hooks.clear()
        self.files.capacity_bytes = None
        self.crash()
        self.start_count += 1
        restarted = DiskMember(self.files, life=self.start_count).start()
        restarted.settle(lambda: bool(restarted.is_serving))
        found = restarted.revisions()
        self.assertEqual(self.acknowledged, {key: found.get(key) for key in self.acknowledged})

    def test_any_failed_disk_operation_stops_the_member_without_data_loss(self) -> None:
        for operation, suffix in (
            ("write", ".wal"),
            ("sync", ".wal"),
            ("rename", ".wal"),
            ("sync_directory", "wal"),
            ("create", ".tmp"),
            ("write", ".tmp"),
            ("sync", ".tmp"),
            ("write", "snap.tmp"),
            ("sync", "snap.tmp"),
            ("rename", ".snap"),
            ("sync_directory", "snap"),
            ("write", "journal"),
            ("sync", "journal"),
        ):
            for code in (errno.EIO, errno.ENOSPC):
                self.setUp()
                member = self.start()
                self.fail_operation(operation, suffix, code)
                self.assert_stops(member, rf"^\[Errno {code}\] [A-Z][a-z /]+: '[^']*{suffix}'$")

    def test_full_disk_stops_the_member_without_data_loss(self) -> None:
        for free_bytes in range(0, 12_000, 1500):
            self.setUp()
            member = self.start()
            self.files.capacity_bytes = 1 << 40
            used = self.files.capacity_bytes - self.files.free_bytes
            self.files.capacity_bytes = used + free_bytes
            self.assert_stops(member, r"^\[Errno 28\] No space left on device: '/var/lib/one/member/.*'$")


class KnownFailureTests(DiskCase):
    """Failures that have occurred in real systems."""

    @extended
    def test_crash_at_any_step_of_a_snapshot_loses_no_acknowledged_put(self) -> None:
        for step in range(60):
            probabilities = (0.0, 0.5, 1.0)
            for keep_probability in probabilities if LONG else [probabilities[step % 3]]:
                self.setUp()
                member = self.start(files_kept=1)
                self.put(member, 30)
                self.files.fail_writes_after(step)
                for _ in range(12):
                    key = b"%d" % len(self.acknowledged)
                    request = PutRequest(key=key, value=b"v" * 100)
                    if not member.stop_failures:
                        member.propose(kinds.PUT, request, RecordingClient(key, self.acknowledged))
                    member.clock.advance(5.0)
                self.crash(keep_probability)
                self.start_count += 1
                restarted = DiskMember(self.files, life=self.start_count).start()
                restarted.settle(lambda restarted=restarted: bool(restarted.is_serving))  # type: ignore[misc]
                found = restarted.revisions()
                self.assertEqual(self.acknowledged, {key: found.get(key) for key in self.acknowledged}, step)

    def test_restart_uses_the_previous_snapshot_if_the_latest_has_no_wal_record(self) -> None:
        member = self.start()
        self.put(member, 30)
        before = member.snapshots.snapshot_index
        member.snapshots._snapshot_source = member.snapshots._snapshot_source._replace(
            record_snapshot_in_wal=lambda snapshot: Deferred()
        )
        self.put(member, 30)
        self.assertGreater(member.disk.snapshots.list()[0][0], before)
        self.crash()
        self.assertEqual(before, self.start().disk.snapshot.index)

    def test_snapshot_above_the_commit_index_is_ignored(self) -> None:
        member = self.start()
        self.put(member, 30)
        before, last = member.snapshots.snapshot_index, member.raft.status().last_index
        conf_state = member.raft.status().configuration
        member.disk.snapshots.save(Snapshot(last + 1, 2, conf_state))
        self.successResultOf(member.disk.wal.save_snapshot(last + 1, 2, conf_state))
        self.crash()
        self.assertEqual(before, self.start().disk.snapshot.index)

    @extended
    def test_stopping_during_a_purge_leaves_a_usable_wal(self) -> None:
        for pieces in range(12):
            self.setUp()
            member = self.start(files_kept=1)
            self.put(member, 150)
            member.hold()
            member.clock.advance(30.0)
            for _ in range(pieces):
                member.work()
            member.close()
            self.start(files_kept=1)
            self.crash()
            self.start(files_kept=1)

    def test_consistent_index_never_decreases_after_a_restart(self) -> None:
        self.run_and_crash(30)
        for _ in range(5):
            member = self.start()
            indexes = [member.disk.consistent_index.index]
            for _ in range(12):
                self.put(member)
                member.clock.advance(0.1)
                stored = member.backend.read().get(META, CONSISTENT_INDEX)
                indexes.append(int.from_bytes(stored or b"", "big"))
            self.assertEqual(sorted(indexes), indexes)
            self.assertGreaterEqual(indexes[-1], member.snapshots.snapshot_index)
            self.crash()

    def test_transaction_that_fails_midway_changes_nothing_even_after_replay(self) -> None:
        member = self.start()
        self.put(member)
        compare: list[Any] = []
        for second in (PutRequest(key=b"b", lease=5), PutRequest(key=b"missing", ignore_value=True)):
            operations = [RequestOp(request_put=PutRequest(key=b"a")), RequestOp(request_put=second)]
            for success in (operations, [RequestOp(request_txn=TxnRequest(success=operations))]):
                client = member.propose(kinds.TXN, TxnRequest(compare=compare, success=success))
                member.end_turn()
                self.assertIsInstance(client.outcome, tuple)
        self.assertEqual((self.acknowledged, 2), (member.revisions(), member.store.revision))
        self.crash()
        self.assertEqual(2, self.start().store.revision)

    def test_revision_survives_a_restart_after_trailing_deletes_are_compacted(self) -> None:
        member = self.start()
        self.put(member, 3)
        for key in self.acknowledged:
            member.propose(kinds.DELETE_RANGE, DeleteRangeRequest(key=key))
        member.propose(kinds.COMPACTION, CompactionRequest(revision=7))
        member.end_turn()
        member.pump(1)
        self.acknowledged.clear()
        self.crash()
        restarted = self.start()
        self.assertEqual((7, 7), (restarted.store.revision, restarted.store.compact_revision))
        self.put(restarted)
        self.assertEqual([8], list(self.acknowledged.values()))

    def test_acknowledged_puts_survive_a_kill_with_unsafe_no_fsync(self) -> None:
        config = dataclasses.replace(CONFIG, unsafe_no_fsync=True)
        for puts in (1, 10, 100):
            self.setUp()
            syncs: list[str] = []
            member = self.start(config=config)
            self.files.before_operation_hooks.append(
                lambda what, path, syncs=syncs: syncs.append(path) if what.startswith("sync") else None
            )
            self.put(member, puts)
            self.assertEqual([], [path for path in syncs if not path.endswith("journal")])
            self.files.release_all_locks()
            self.start(config=config)


class DurabilityCheckingClient(Client):
    """A client that records, on each response, whether its entry would survive a crash."""

    def __init__(self, key: bytes, files: SimulatedFiles, replies: list[bool]) -> None:
        super().__init__()
        self._key, self._files, self._replies = key, files, replies

    def reply(self, message: bytes) -> None:
        super().reply(message)
        entries = verify(self._files.crashed(0.0), WAL).entries
        self._replies.append(any(self._key in entry.data for entry in entries))


class AcknowledgementTests(DiskCase):
    """A write is durable before it is acknowledged."""

    @extended
    def test_entry_is_durable_when_its_response_is_sent(self) -> None:
        for in_thread in (False, True):
            self.setUp()
            member = self.start(in_thread=in_thread)
            replies: list[bool] = []
            for number in range(40):
                for which in range(number % 3 + 1):
                    key = b"key-%d-%d" % (number, which)
                    request = PutRequest(key=key, value=b"v" * 300)
                    member.propose(kinds.PUT, request, DurabilityCheckingClient(key, member.files, replies))
                member.end_turn()
                while member.work():
                    pass
            self.assertEqual([True] * sum(number % 3 + 1 for number in range(40)), replies)

    def test_put_is_not_acknowledged_while_its_sync_is_in_flight(self) -> None:
        member = self.start(in_thread=True)
        member.syncs.holding = True
        client = member.put(b"k")
        member.pump(1)
        self.assertIsNone(client.outcome)
        member.syncs.release()
        self.assertIsInstance(client.outcome, bytes)

    def test_put_fails_as_unavailable_if_its_sync_fails(self) -> None:
        member = self.start()

        def refuse(what: str, path: str) -> None:
            if what == "sync":
                raise OSError(errno.EIO, "Input/output error", path)

        self.files.before_operation_hooks.append(refuse)
        client = member.put(b"k")
        member.end_turn()
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: server stopped"), client.outcome)
