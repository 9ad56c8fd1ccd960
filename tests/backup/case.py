"""A member with backups on a fake clock, and ``twistedetcdutl`` in process."""

import io
import json
from contextlib import closing, redirect_stderr, redirect_stdout
from dataclasses import replace
from pathlib import Path
from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.disk.life import CONFIG, DiskMember
from tests.server.harness import Writer
from twistedetcd.backup.service import BackupService
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.cli.utl.main import run
from twistedetcd.cli.utl.status import hash_of
from twistedetcd.cli.utl.stores import store_at
from twistedetcd.schema import ALARM, AUTH_ROLES, AUTH_USERS, LEASE
from twistedetcd.testing.simulated_files import SimulatedFiles

BUCKETS = (LEASE, AUTH_USERS, AUTH_ROLES, ALARM)


def utl(*line, succeeds=True):
    """Run a command; return its output, or its errors if it is expected to fail."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        status = run(list(map(str, line)))
    assert (status == 0) == succeeds, f"{line} exited with {status}: {err.getvalue()}"
    return (out if succeeds else err).getvalue()


def ranges(source):
    """Return the output of ``backup list``."""
    return json.loads(utl("backup", "list", source, "-w", "json"))


class BackupCase(SynchronousTestCase):
    """The member's disk is simulated; its backups are in the real directory ``source``."""

    def setUp(self):
        self.home = Path(self.mktemp()).absolute()
        (self.home / "member").mkdir(parents=True)
        self.source = self.home / "backups"
        self.target = DirectoryTarget(self.source)
        self.disk = SimulatedFiles(Random(0))
        self.wall = Clock()
        self.wall.advance(1_700_000_000)
        self.starts = 0

    def start(self, snapshot_count=10_000, **settings):
        self.starts += 1
        config = replace(CONFIG, **settings)
        self.running = DiskMember(
            self.disk, snapshot_count, life=self.starts, config=config, segment_bytes=1 << 20
        )
        self.thread = Writer()
        config = replace(config, data_dir=str(self.home))
        self.backups = BackupService(
            self.running.member,
            self.running.assembly.raft_log,
            config,
            self.target,
            self.wall.seconds,
            self.thread,
        )
        self.running.start()
        self.backups.startService()
        self.wait(2)

    def stop(self, flush=True):
        self.successResultOf(self.running.member.stop())
        if flush:
            self.successResultOf(self.backups.stopService())
        for close in reversed(self.running.closers):
            close()

    def wait(self, seconds):
        for _ in range(seconds):
            self.wall.advance(1)
            self.running.clock.advance(1)

    def propose(self, kind, request):
        client = self.running.propose(kind, request)
        self.running.end_turn()
        return client.outcome

    def put(self, count=1, wait=10):
        """Put keys, by default each in its own segment."""
        for _ in range(count):
            client = self.running.put(b"key", b"%d" % self.wall.seconds())
            self.running.end_turn()
            self.assertIsInstance(client.outcome, bytes)
            self.wait(wait)

    def files(self, pattern):
        return sorted(self.source.rglob(pattern))

    def spans(self):
        return [(one["first_revision"], one["last_revision"]) for one in ranges(self.source)]

    def state(self):
        """Return the member's HashKV, leases, users, roles and alarms."""
        return self.running.hash(), [list(self.running.pending.range(name, b"", None)) for name in BUCKETS]

    def restored(self, *flags):
        """Return the same for a restored snapshot."""
        path = self.mktemp()
        utl("backup", "restore", self.source, f"--output={path}", *flags)
        with store_at(path) as found, closing(found.backend.read()) as view:
            return hash_of(found, 0), [list(view.range(name, b"", None)) for name in BUCKETS]

    def refusal(self, *flags):
        """Return the errors of a restore, which must fail and leave nothing behind."""
        path = self.home / "refused"
        errors = utl("backup", "restore", self.source, f"--data-dir={path}", *flags, succeeds=False)
        self.assertFalse(path.exists())
        return errors
