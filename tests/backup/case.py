"""A member with backups on a fake clock, and ``twistedetcdutl`` in process."""

import io
import json
from contextlib import closing, redirect_stderr, redirect_stdout
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random

from twisted.internet.task import Clock
from twisted.logger import LogLevel, formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import CONFIG, DiskMember
from tests.server.harness import Writer
from twistedetcd.backup.encryption.loading import load_keys
from twistedetcd.backup.environment import BackupEnvironment
from twistedetcd.backup.names import parse_segment_names
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.cli.utl.kv_hash import compute_kv_hash
from twistedetcd.cli.utl.main import run
from twistedetcd.cli.utl.stores import open_store_read_only
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.schema import ALARM, AUTH_ROLES, AUTH_USERS, LEASE
from twistedetcd.testing.simulated_files import SimulatedFiles

BUCKETS = (LEASE, AUTH_USERS, AUTH_ROLES, ALARM)


def utl(*arguments, succeeds=True, stderr=False):
    """Run a command; return its output, or its standard error if asked or if it is expected to fail."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        status = run(list(map(str, arguments)))
    assert (status == 0) == succeeds, f"{arguments} exited with {status}: {err.getvalue()}"
    return (out if succeeds and not stderr else err).getvalue()


def ranges(source):
    """Return the output of ``backup list``."""
    return json.loads(utl("backup", "list", source, "-w", "json"))


class BackupCase(SynchronousTestCase):
    """The member's disk is simulated; its backups are in the real directory ``source``."""

    def setUp(self):
        self.data_dir = Path(self.mktemp()).absolute()
        self.data_dir.mkdir(parents=True)
        self.source = self.data_dir / "backups"
        self.target = DirectoryTarget(self.source)
        self.disk = SimulatedFiles(Random(0))
        self.wall_clock = Clock()
        self.wall_clock.advance(1_700_000_000)
        self.start_count = 0
        self.state_path = DataDirectory(str(self.data_dir)).backup_timeline_path
        self.warnings = []
        globalLogPublisher.addObserver(self._record_warning)
        self.addCleanup(globalLogPublisher.removeObserver, self._record_warning)

    def _record_warning(self, event):
        if event["log_level"] is LogLevel.warn:
            self.warnings.append(formatEvent(event) + str(event))

    def start(self, snapshot_count=10_000, segment_bytes=1 << 20, **settings):
        self.start_count += 1
        config = replace(CONFIG, data_dir=str(self.data_dir), **settings)
        self.thread = Writer()
        backups = BackupEnvironment(
            target=self.target,
            keys=load_keys(config.backup_key_file),
            run_in_thread=self.thread,
            wall_clock=self.wall_clock.seconds,
            files=self.disk,
        )
        self.disk_member = DiskMember(
            self.disk,
            snapshot_count,
            life=self.start_count,
            config=config,
            segment_bytes=segment_bytes,
            backups=backups,
        )
        # These tests start the service themselves, once the member has applied its log.
        self.backups, self.disk_member.assembly.backups = self.disk_member.assembly.backups, None
        self.disk_member.start()
        self.backups.startService()
        self.advance(2)

    def stop(self, flush=True):
        self.successResultOf(self.disk_member.member.stop())
        if flush:
            self.successResultOf(self.backups.stopService())
        for close in reversed(self.disk_member.closers):
            close()

    def advance(self, seconds):
        for _ in range(seconds):
            self.wall_clock.advance(1)
            self.disk_member.clock.advance(1)

    def propose(self, kind, request):
        client = self.disk_member.propose(kind, request)
        self.disk_member.end_turn()
        return client.outcome

    def put(self, count=1, wait=10):
        """Put keys, by default each in its own segment."""
        for _ in range(count):
            client = self.disk_member.put(b"key", b"%d" % self.wall_clock.seconds())
            self.disk_member.end_turn()
            self.assertIsInstance(client.outcome, bytes)
            self.advance(wait)

    def files(self, pattern):
        return sorted(self.source.rglob(pattern))

    def entry_segments(self):
        """Return the paths of the segments that have entries, oldest first."""
        return [
            path
            for path in self.files("*.log")
            for file in parse_segment_names([path.name])
            if file.has_entries
        ]

    def now(self, offset_seconds=0.0):
        """Return the time on the member's clock, as ``--to`` takes it."""
        return datetime.fromtimestamp(self.wall_clock.seconds() + offset_seconds, UTC).isoformat()

    def revision_ranges(self):
        return [(one["first_revision"], one["last_revision"]) for one in ranges(self.source)]

    def member_state(self):
        """Return the member's HashKV, leases, users, roles and alarms."""
        return self.disk_member.hash(), [
            list(self.disk_member.write_buffer.range(name, b"", None)) for name in BUCKETS
        ]

    def restored_state(self, *flags):
        """Restore the backup, and return its state in the form of `member_state`."""
        path = self.mktemp()
        utl("backup", "restore", self.source, f"--output={path}", *flags)
        with open_store_read_only(path) as store, closing(store.backend.read()) as view:
            return compute_kv_hash(store, 0), [list(view.range(name, b"", None)) for name in BUCKETS]

    def restore_notices(self, *flags):
        """Return what a successful restore prints."""
        return utl("backup", "restore", self.source, f"--output={self.mktemp()}", *flags, stderr=True)

    def failed_restore_errors(self, *flags):
        """Return the errors of a restore, which must fail and leave nothing behind."""
        path = self.data_dir / "refused"
        errors = utl("backup", "restore", self.source, f"--data-dir={path}", *flags, succeeds=False)
        self.assertFalse(path.exists())
        return errors
