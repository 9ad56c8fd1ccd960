"""Base class for tests of the offline commands."""

import io
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from twisted.internet.defer import inlineCallbacks

from tests.service.support import ServiceCase, config_of, propose, put, reactor
from twistedetcd.cli.utl import members
from twistedetcd.cli.utl.main import run
from twistedetcd.mvcc.hash import KeyValueHash
from twistedetcd.pb.rpc_pb2 import CompactionRequest, LeaseGrantRequest, PutRequest
from twistedetcd.service import EtcdService

PEER_URL_PREFIX = "http://127.0.0.1:238"
STDERR_PATTERNS = {
    "restore": "^(added member .*\n)+(restore every member .*\n)?(raised .*\n)?restored snapshot .*$",
    "defrag": "^finished defragmenting directory .*$",
    "migrate": "^(updated storage version|storage version up-to-date): .*$",
    "convert": "^converted .*$",
    "import": "^imported .*$",
}


class UtlCase(ServiceCase):
    """Provides the data directory of a stopped member, and a snapshot exported from it."""

    @inlineCallbacks
    def setUp(self) -> Any:
        super().setUp()
        self.patch(members, "LogOptions", self._small_segment_options)
        etcd = yield self.started()
        yield propose(etcd, "lease_grant", LeaseGrantRequest(ID=7, TTL=1000))
        for number in range(30):
            yield put(etcd, b"k%d" % (number % 10), b"v%d" % number)
        yield propose(etcd, "put", PutRequest(key=b"leased", lease=7))
        yield propose(etcd, "compaction", CompactionRequest(revision=12))
        yield etcd.member.compactions.when_idle()
        self.hash: KeyValueHash = yield etcd.member.store_hasher.hash(0)
        yield etcd.stopService()
        self.snapshot_path = f"{self.directory}.snapshot"
        self.assertEqual(
            "", self.run_successfully("export", self.snapshot_path, f"--data-dir={self.directory}")
        )

    def run_command(self, *line: str) -> tuple[int, str, str]:
        """Run a command and return its exit status, stdout and stderr."""
        out, err = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(err):
            status = run(line)
        return status, out.getvalue(), err.getvalue()

    def run_successfully(self, *line: str) -> str:
        """Run a command that must succeed, and return its stdout."""
        status, out, err = self.run_command(*line)
        self.assertEqual(0, status, err)
        patterns = [STDERR_PATTERNS[word] for word in line[:2] if word in STDERR_PATTERNS and not out]
        self.assertRegex(err, patterns[0] if patterns else "^$")
        return out.rstrip("\n")

    def run_expecting_error(self, *line: str, status: int = 1) -> str:
        """Run a command that must fail with ``status`` and no stdout, and return its one-line error."""
        actual_status, out, err = self.run_command(*line)
        self.assertEqual((status, ""), (actual_status, out))
        self.assertRegex(err, "^Error: [^\n]+\n$")
        return err[len("Error: ") : -1]

    def restore_snapshot(self, name: str, *flags: str) -> str:
        """Restore the snapshot, and return the new data directory."""
        directory = f"{self.directory}.{name}"
        self.run_successfully("snapshot", "restore", self.snapshot_path, f"--data-dir={directory}", *flags)
        return directory

    @inlineCallbacks
    def start_member(self, directory: str, *flags: str) -> Any:
        """Start a member on a directory."""
        etcd = EtcdService(config_of(directory, *flags), reactor)
        self.services.append(etcd)
        etcd.startService()
        yield etcd.ready
        return etcd
