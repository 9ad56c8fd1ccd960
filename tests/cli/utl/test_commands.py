"""The commands of ``twistedetcdutl`` on stores that a member of ours has left."""

from __future__ import annotations

import io
import json
import os
import shutil
from contextlib import redirect_stderr, redirect_stdout
from typing import Any
from unittest import mock

from twisted.internet.defer import inlineCallbacks

from tests.test_service import ServiceCase, ask, config_of, put
from twistedetcd.backends import berkeleydb
from twistedetcd.cli.commands import find
from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.printing import human
from twistedetcd.cli.utl.commands import UTL
from twistedetcd.cli.utl.main import run
from twistedetcd.mvcc.hash import KeyValueHash
from twistedetcd.pb.rpc_pb2 import CompactionRequest, LeaseGrantRequest, PutRequest
from twistedetcd.service import EtcdService
from twistedetcd.snap import install as install_module

PEER = "http://127.0.0.1:238"
REPORTS = {
    "restore": "^(added member .*\n)+restored snapshot .*$",
    "defrag": "^finished defragmenting directory .*$",
    "migrate": "^(updated storage version|storage version up-to-date): .*$",
    "convert": "^converted .*$",
    "import": "^imported .*$",
}


class UtlCase(ServiceCase):
    """A member that ran, and has stopped."""

    @inlineCallbacks
    def setUp(self) -> Any:
        super().setUp()
        etcd = yield self.started()
        yield ask(etcd, "lease_grant", LeaseGrantRequest(ID=7, TTL=1000))
        for number in range(30):
            yield put(etcd, b"k%d" % (number % 10), b"v%d" % number)
        yield ask(etcd, "put", PutRequest(key=b"leased", lease=7))
        yield ask(etcd, "compaction", CompactionRequest(revision=12))
        yield etcd.member.compactions.idle()
        self.hash: KeyValueHash = yield etcd.member.hash(0)
        yield etcd.stopService()
        self.saved = f"{self.directory}.snapshot"
        self.assertEqual("", self.done("export", self.saved, f"--data-dir={self.directory}"))

    def run_line(self, *line: str) -> tuple[int, str, str]:
        """Exit status, output and errors."""
        out, err = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(err):
            status = run(line)
        return status, out.getvalue(), err.getvalue()

    def done(self, *line: str) -> str:
        """The output of a command that succeeds."""
        status, out, err = self.run_line(*line)
        self.assertEqual(0, status, err)
        reports = [REPORTS[word] for word in line[:2] if word in REPORTS and not out]
        self.assertRegex(err, reports[0] if reports else "^$")
        return out.rstrip("\n")

    def refused(self, *line: str, status: int = 1) -> str:
        """The reason of one that does not, in one line, by that exit status; nothing is printed."""
        found, out, err = self.run_line(*line)
        self.assertEqual((status, ""), (found, out))
        self.assertRegex(err, "^Error: [^\n]+\n$")
        return err[len("Error: ") : -1]

    def restored(self, name: str, *flags: str) -> str:
        """The data directory of a member made of the snapshot."""
        directory = f"{self.directory}.{name}"
        self.done("snapshot", "restore", self.saved, f"--data-dir={directory}", *flags)
        return directory

    @inlineCallbacks
    def run_member(self, directory: str, *flags: str) -> Any:
        """Start a member on a directory."""
        etcd = EtcdService(config_of(directory, *flags), self.services[0]._given)
        self.services.append(etcd)
        etcd.startService()
        yield etcd.ready
        return etcd


class StatusTests(UtlCase):
    """What a store has is told in any of etcdutl's formats."""

    def test_status(self) -> None:
        """A directory, and a snapshot of it, are told alike but for their size."""
        told = json.loads(self.done("snapshot", "status", self.saved, "-w", "json"))
        self.assertEqual((32, 11, "3.6.0"), (told["revision"], told["totalKey"], told["version"]))
        self.assertEqual(os.path.getsize(self.saved) - 32, told["totalSize"])
        for path in (self.directory, f"{self.directory}/member/snap/db"):
            again = json.loads(self.done("-w=json", "snapshot", "status", path))
            self.assertEqual(told | {"totalSize": again["totalSize"]}, again)
        simple = self.done("snapshot", "status", self.saved)
        self.assertEqual(f"{told['hash']:x}, 32, 11, {human(told['totalSize'])}, 3.6.0", simple)
        self.assertIn('"Revision" : 32', self.done("snapshot", "status", self.saved, "--write-out=fields"))
        table = self.done("snapshot", "status", self.saved, "--write-out", "table").splitlines()
        self.assertEqual((5, 1), (len(table), len({len(line) for line in table})))

    def test_hash(self) -> None:
        """The hash is the members' own, at each revision that is there."""
        expected = f"{self.hash.hash}, {self.hash.revision}, {self.hash.compact_revision}"
        for path in (self.directory, self.saved):
            self.assertEqual(expected, self.done("hashkv", path))
        self.assertIn(", 20, 12", self.done("hashkv", self.saved, "--rev=20"))
        self.assertEqual(
            "mvcc: required revision has been compacted", self.refused("hashkv", self.saved, "--rev=5")
        )

    def test_read_only(self) -> None:
        """Commands that only read open no file of the data directory for writing."""
        wal = f"{self.directory}/member/wal"
        with mock.patch("os.open", wraps=os.open) as opened:
            self.done("snapshot", "status", self.directory)
            self.done("hashkv", self.directory)
            self.done("export", f"{self.saved}.2", f"--data-dir={self.directory}")
            self.done("recover", self.directory)
            self.done("wal", "verify", wal)
            self.done("wal", "dump", wal)
        calls = [call.args for call in opened.call_args_list if f"{self.directory}/" in call.args[0]]
        self.assertEqual({os.O_RDONLY}, {flags & os.O_ACCMODE for _, flags, *_ in calls})

    def test_changed_record(self) -> None:
        """A byte that was changed in a record is told in one sentence with the file's name."""
        with open(self.saved, "r+b") as file:
            at = file.read().index(b"\n\x02k3")
            file.seek(at)
            file.write(b"\xff\xff")
        for command in ("snapshot status", "hashkv"):
            reason = self.refused(*command.split(), self.saved)
            self.assertTrue(reason.startswith(f"{self.saved}: the store is damaged"), reason)

    def test_bad_digest(self) -> None:
        """A wrong or missing digest causes a warning; the exit status stays 0, as with etcdutl."""
        with open(self.saved, "rb") as file:
            whole = file.read()
        for content, reason in ((whole.replace(b"v29", b"w29"), "sha256"), (whole[:-32], "missing hash")):
            with open(self.saved, "wb") as file:
                file.write(content)
            status, out, err = self.run_line("snapshot", "status", self.saved, "-wjson")
            self.assertEqual((0, 32), (status, json.loads(out)["revision"]))
            self.assertRegex(err, f"^Warning: .*{reason}")

    def test_sizes(self) -> None:
        """Sizes are for people."""
        sizes = {
            0: "0 B",
            9: "9 B",
            82: "82 B",
            999: "999 B",
            1000: "1.0 kB",
            77824: "78 kB",
            20 << 30: "22 GB",
        }
        self.assertEqual(list(sizes.values()), [human(size) for size in sizes])


class ArgumentTests(UtlCase):
    """A line that makes no sense is refused with its reason, by etcdutl's exit status."""

    def test_refused(self) -> None:
        """Whatever is wrong with it."""
        for line, (status, reason) in {
            "snapshot status": (128, "snapshot status requires exactly one argument"),
            "snapshot status a b": (128, "snapshot status requires exactly one argument"),
            "snapshot status missing": (1, "stat missing: no such file or directory"),
            "snapshot status missing -w yaml": (4, "unsupported output format"),
            "wal verify missing -w json": (4, "unsupported output format"),
            "snapshot restore missing --backend=memory": (1, "stat missing: no such file or directory"),
            "snapshot restore x --mark-compacted": (128, "--mark-compacted required if --revision-bump > 0"),
            "snapshot restore x --name=y": (
                1,
                'couldn\'t find local name "y" in the initial cluster configuration',
            ),
            "defrag": (1, 'required flag(s) "data-dir" not set'),
            "defrag --data-dir": (1, "flag needs an argument: --data-dir"),
            "hashkv x --rev=a": (1, 'invalid argument "a" for "--rev" flag: must be an integer'),
            "hashkv x --revision=1": (1, "unknown flag: --revision"),
            "wal backup": (1, 'unknown command "wal backup" for "twistedetcdutl"'),
            "migrate --data-dir=x --target-version=3.1": (
                128,
                'target version "3.1" not supported. Minimal "3.5"',
            ),
            "migrate --data-dir=x --target-version=3": (
                128,
                'wrong target version format, expected "X.Y", got "3"',
            ),
        }.items():
            self.assertEqual(reason, self.refused(*line.split(), status=status), line)

    def test_examples(self) -> None:
        """Each command has a valid example in its help, and appears in the completion script."""
        for command in UTL.commands():
            self.assertIn(f"'{command.name} '*)", self.done("completion", "bash"))
            if command.run is not None:
                shown = self.done(*command.example.split(), "--help")
                self.assertIn(f"twistedetcdutl {command.example}", shown)
                self.assertEqual(shown, self.done("help", *command.name.split()))

    def test_lookup(self) -> None:
        """A command's boolean flag may precede it, and a mistyped command gets a suggestion."""
        self.assertEqual("recover", find(UTL, ["--yes", "recover", "x"]).command.name)
        self.assertRaisesRegex(CommandError, '(?s)unknown command "defarg".*defrag', find, UTL, ["defarg"])

    def test_help(self) -> None:
        """Help lists the commands, or the flags of one."""
        self.assertIn("snapshot restore", self.done())
        self.assertIn("--initial-cluster=", self.done("snapshot", "restore", "--help"))
        self.assertNotIn("convert", self.done("snapshot"))


class RestoringTests(UtlCase):
    """A snapshot becomes a member of a new cluster."""

    @inlineCallbacks
    def test_started(self) -> Any:
        """It has all of the store, and goes on from there; the members of before are gone."""
        directory = self.restored("new")
        self.assertEqual(
            f'data-dir "{directory}" not empty or could not be read',
            self.refused("snapshot", "restore", self.saved, f"--data-dir={directory}"),
        )
        etcd = yield self.run_member(directory)
        found = yield etcd.member.hash(0)
        self.assertEqual(self.hash, found)
        self.assertEqual([etcd.member.identity], etcd.member.cluster.members)
        self.assertEqual({b"leased"}, set(etcd.member.leases.lessor.keys(7, 9)))
        yield put(etcd, b"new")
        self.assertEqual(33, etcd.member.store.revision)

    @inlineCallbacks
    def test_bumped(self) -> Any:
        """No client sees a revision again that it has seen, nor may it ask for an old one."""
        directory = self.restored("bumped", "--bump-revision=1000", "--mark-compacted")
        for _ in range(2):
            etcd = yield self.run_member(directory)
            self.assertEqual((1032, 1032), (etcd.member.store.revision, etcd.member.store.compact_revision))
            self.assertEqual(11, etcd.member.store.count(b"\0", b""))
            yield etcd.stopService()

    def test_damaged(self) -> None:
        """A snapshot that is cut short or changed, and a disk that is full, leave nothing half-made."""
        with open(self.saved, "rb") as file:
            whole = file.read()
        before = set(os.listdir(os.path.dirname(os.path.abspath(self.directory))))
        restore = ("snapshot", "restore", self.saved, f"--data-dir={self.directory}.bad")
        for content, reason in {
            whole[:-32]: "snapshot missing hash but --skip-hash-check=false",
            whole[:5000] + b"\xff" + whole[5001:]: "expected sha256 ",
            b"": "is cut short",
        }.items():
            with open(self.saved, "wb") as file:
                file.write(content)
            self.assertIn(reason, self.refused(*restore))
        with open(self.saved, "wb") as file:
            file.write(whole[: len(whole) // 2])
        self.assertIn("is cut short", self.refused(*restore, "--skip-hash-check"))
        self.assertIn(f"{self.saved} is cut short", self.refused(*restore))
        with open(self.saved, "wb") as file:
            file.write(whole)
        full = OSError(28, "No space left on device", "store")
        with mock.patch.object(install_module, "_batches", side_effect=full):
            self.assertEqual("store: No space left on device", self.refused(*restore))
        self.assertEqual(before, set(os.listdir(os.path.dirname(os.path.abspath(self.directory)))))


class EngineTests(UtlCase):
    """A store may move to another engine, and into a smaller one."""

    @inlineCallbacks
    def test_converted(self) -> Any:
        """There and back, with the same content."""
        if berkeleydb.db is None:
            return
        data_dir = f"--data-dir={self.directory}"
        self.assertIn(
            "uses the backend lmdb, not memory", self.refused("convert", data_dir, "--from=memory", "--to=x")
        )
        self.assertIn("already uses the backend lmdb", self.refused("convert", data_dir, "--to=lmdb"))
        self.assertIn("unknown backend 'x'", self.refused("convert", data_dir, "--to=x"))
        self.assertIn("is not durable", self.refused("convert", data_dir, "--to=memory"))
        for old, new in (("lmdb", "berkeleydb"), ("berkeleydb", "lmdb")):
            self.done("convert", data_dir, f"--from={old}", f"--to={new}")
            etcd = yield self.started(f"--backend={new}")
            found = yield etcd.member.hash(0)
            self.assertEqual(self.hash, found)
            self.assertIn("is in use by another member", self.refused("defrag", data_dir))
            yield etcd.stopService()
        self.done("defrag", data_dir)
        self.assertIn(f"{self.hash.hash}, ", self.done("hashkv", self.directory))

    def test_migrated(self) -> None:
        """A store is marked as one of another version of etcd."""
        data_dir = f"--data-dir={self.directory}"
        for version, marked in (("3.5", ""), ("3.6", "3.6.0")):
            self.done("migrate", data_dir, f"--target-version={version}")
            told = json.loads(self.done("snapshot", "status", self.directory, "-wjson"))
            self.assertEqual(marked, told["version"])
        self.assertIn(
            'version "3.9.0" is not supported', self.refused("migrate", data_dir, "--target-version=3.9")
        )


class LogTests(UtlCase):
    """A log can be looked into."""

    def test_verify_and_dump(self) -> None:
        """Its entries are told with their keys, and without values; damage is, with its place."""
        wal = os.path.join(self.directory, "member", "wal")
        self.assertRegex(
            self.done("wal", "verify", wal), r"(?s)^member [0-9a-f]+ of cluster .* entries, 1 to \d+$"
        )
        entries = self.done("wal", "dump", wal).splitlines()
        self.assertRegex(entries[0], r"^1\t1\tADD_NODE [0-9a-f]+$")
        self.assertTrue(any(line.endswith('put [{"key": "k3"}]') for line in entries))
        self.assertEqual(
            entries[-3:], self.done("wal", "dump", wal, f"--from-index={len(entries) - 2}").splitlines()
        )
        [segment] = [name for name in os.listdir(wal) if name.endswith("0.wal")]
        with open(os.path.join(wal, segment), "r+b") as file:
            file.seek(300)
            file.write(b"\xff" * 8)
        self.assertRegex(self.refused("wal", "verify", wal), "is corrupt at offset")
        self.assertRegex(self.refused("wal", "verify", self.directory), "is corrupt at offset")


class RecoveringTests(UtlCase):
    """When the majority is lost, one member goes on."""

    @inlineCallbacks
    def test_one_is_left(self) -> Any:
        """The one that knows most is found, and becomes a cluster of its own only if that is meant."""
        flags = ("--name=one", f"--initial-cluster=one={PEER}1,two={PEER}2,three={PEER}3")
        places = {
            name: self.restored(
                name, f"--name={name}", *flags[1:], f"--initial-advertise-peer-urls={PEER}{number}"
            )
            for number, name in enumerate(("one", "two", "three"), 1)
        }
        self.assertIn("different clusters", self.refused("recover", "--yes", self.directory, places["one"]))
        told = self.done("recover", places["one"]).splitlines()
        self.assertRegex(told[1], r"without ([0-9a-f]+ \((two|three)\)(, )?){2}\.$")
        self.assertEqual(told, self.done("recover", places["one"]).splitlines())
        self.done("recover", "--yes", places["one"])
        etcd = yield self.run_member(places["one"], "--name=one")
        self.assertEqual(["one"], [member.name for member in etcd.member.cluster.members])
        yield put(etcd, b"alive")
        yield etcd.stopService()
        told = self.done("recover", *places.values()).splitlines()
        self.assertTrue(told[0].startswith(f"{places['one']}: member "), told)
        self.assertEqual(5, len(told))
        self.refused("recover", status=128)


class KilledTests(UtlCase):
    """A member that was killed has its last changes in its log alone."""

    @inlineCallbacks
    def test_export(self) -> Any:
        """A snapshot that lacks them says so, or that nobody knows; a start and a stop mend it."""
        etcd = yield self.run_member(self.directory, "--backend-batch-interval=1h")
        for number in range(3):
            yield put(etcd, b"late", b"%d" % number)
        copy = f"{self.directory}.copy"
        shutil.copytree(self.directory, copy)
        status, _, told = self.run_line("export", f"{copy}.1", f"--data-dir={copy}")
        self.assertEqual(0, status)
        self.assertRegex(told, "^[3-9] later changes are only in the WAL; start")
        for segment in os.listdir(f"{copy}/member/wal"):
            with open(f"{copy}/member/wal/{segment}", "r+b") as file:
                file.write(b"\xff" * 100)
        _, _, told = self.run_line("export", f"{copy}.2", f"--data-dir={copy}")
        self.assertIn("cannot be read", told)
        shutil.rmtree(f"{copy}/member/wal")
        _, _, told = self.run_line("export", f"{copy}.3", f"--data-dir={copy}")
        self.assertIn("There is no WAL in", told)
        yield etcd.stopService()
        self.done("export", f"{copy}.4", f"--data-dir={self.directory}")


class TerminalTests(UtlCase):
    """On a terminal it is seen how much is done."""

    def test_bar(self) -> None:
        """A bar grows to its end."""
        err = io.StringIO()
        err.isatty = lambda: True  # type: ignore[method-assign]
        with redirect_stderr(err):
            self.assertEqual(0, run(["export", f"{self.saved}.2", f"--data-dir={self.directory}"]))
        self.assertTrue(err.getvalue().endswith(f"[{'#' * 40}] 100%\n"), err.getvalue())
