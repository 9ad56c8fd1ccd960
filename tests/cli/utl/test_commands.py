"""The commands of ``twistedetcdutl``, run on the data of a stopped twistedetcd member."""

import errno
import io
import json
import os
import shutil
from contextlib import chdir, redirect_stderr
from typing import Any
from unittest import mock

from twisted.internet.defer import inlineCallbacks
from twisted.trial.unittest import SkipTest

from tests.cli.utl.support import PEER_URL_PREFIX, UtlCase
from tests.service.support import propose, put
from tests.tiers import extended
from twistedetcd.backends import berkeleydb
from twistedetcd.cli.commands import find_command
from twistedetcd.cli.ctl.commands import CTL_TOOL
from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.printing import format_size
from twistedetcd.cli.utl.commands import UTL_TOOL
from twistedetcd.cli.utl.main import run
from twistedetcd.pb.rpc_pb2 import TxnRequest
from twistedetcd.snap import install as install_module


class StatusTests(UtlCase):
    """``snapshot status`` and ``hashkv``."""

    def test_status_is_the_same_for_a_data_directory_and_its_snapshot(self) -> None:
        """Only the size differs.  Each output format shows the status."""
        summary = json.loads(self.run_successfully("snapshot", "status", self.snapshot_path, "-w", "json"))
        self.assertEqual((32, 11, "3.6.0"), (summary["revision"], summary["totalKey"], summary["version"]))
        self.assertEqual(os.path.getsize(self.snapshot_path) - 32, summary["totalSize"])
        for path in (self.directory, f"{self.directory}/member/snap/db"):
            other_summary = json.loads(self.run_successfully("-w=json", "snapshot", "status", path))
            self.assertEqual(summary | {"totalSize": other_summary["totalSize"]}, other_summary)
        simple = self.run_successfully("snapshot", "status", self.snapshot_path)
        self.assertEqual(f"{summary['hash']:x}, 32, 11, {format_size(summary['totalSize'])}, 3.6.0", simple)
        self.assertIn(
            '"Revision" : 32',
            self.run_successfully("snapshot", "status", self.snapshot_path, "--write-out=fields"),
        )
        table = self.run_successfully(
            "snapshot", "status", self.snapshot_path, "--write-out", "table"
        ).splitlines()
        self.assertEqual((5, 1), (len(table), len({len(line) for line in table})))

    def test_hashkv_matches_the_member_and_rejects_compacted_revisions(self) -> None:
        expected = f"{self.hash.hash}, {self.hash.revision}, {self.hash.compact_revision}"
        for path in (self.directory, self.snapshot_path):
            self.assertEqual(expected, self.run_successfully("hashkv", path))
        self.assertIn(", 20, 12", self.run_successfully("hashkv", self.snapshot_path, "--rev=20"))
        self.assertEqual(
            "mvcc: required revision has been compacted",
            self.run_expecting_error("hashkv", self.snapshot_path, "--rev=5"),
        )

    def test_read_only_commands_open_no_data_file_for_writing(self) -> None:
        wal = f"{self.directory}/member/wal"
        with mock.patch("os.open", wraps=os.open) as opened:
            self.run_successfully("snapshot", "status", self.directory)
            self.run_successfully("hashkv", self.directory)
            self.run_successfully("export", f"{self.snapshot_path}.2", f"--data-dir={self.directory}")
            self.run_successfully("recover", self.directory)
            self.run_successfully("wal", "verify", wal)
            self.run_successfully("wal", "dump", wal)
        calls = [call.args for call in opened.call_args_list if f"{self.directory}/" in call.args[0]]
        self.assertEqual({os.O_RDONLY}, {flags & os.O_ACCMODE for _, flags, *_ in calls})

    def test_corrupt_record_is_reported_with_the_file_name(self) -> None:
        with open(self.snapshot_path, "r+b") as file:
            offset = file.read().index(b"\n\x02k3")
            file.seek(offset)
            file.write(b"\xff\xff")
        for command in ("snapshot status", "hashkv"):
            reason = self.run_expecting_error(*command.split(), self.snapshot_path)
            self.assertTrue(reason.startswith(f"{self.snapshot_path}: the store is damaged"), reason)

    def test_status_fails_for_a_changed_value_or_a_cut_digest_and_only_warns_without_a_digest(self) -> None:
        with open(self.snapshot_path, "rb") as file:
            original = file.read()
        for content in original.replace(b"v29", b"w29"), original[:-1]:
            with open(self.snapshot_path, "wb") as file:
                file.write(content)
            self.assertIn("is damaged", self.run_expecting_error("snapshot", "status", self.snapshot_path))
        with open(self.snapshot_path, "wb") as file:
            file.write(original[:-32])
        status, out, err = self.run_command("snapshot", "status", self.snapshot_path, "-wjson")
        self.assertEqual((0, 32), (status, json.loads(out)["revision"]))
        self.assertRegex(err, "^Warning: .*missing hash")

    def test_sizes_are_printed_in_human_readable_decimal_units(self) -> None:
        sizes = {
            0: "0 B",
            9: "9 B",
            82: "82 B",
            999: "999 B",
            1000: "1.0 kB",
            77824: "78 kB",
            20 << 30: "22 GB",
        }
        self.assertEqual(list(sizes.values()), [format_size(size) for size in sizes])


class ArgumentTests(UtlCase):
    """Command line parsing and help."""

    def test_invalid_arguments_fail_with_a_reason_and_etcdutl_exit_status(self) -> None:
        for line, (status, reason) in {
            "snapshot status": (128, "snapshot status requires exactly one argument"),
            "snapshot status a b": (128, "snapshot status requires exactly one argument"),
            "snapshot status missing": (1, "stat missing: no such file or directory"),
            "snapshot status missing -w yaml": (4, "unsupported output format"),
            "wal verify missing -w json": (4, "unsupported output format"),
            "snapshot restore missing --backend=memory": (1, "stat missing: no such file or directory"),
            "snapshot restore x --bump-revision=1": (128, "--mark-compacted required if --revision-bump > 0"),
            "snapshot restore x --name=y": (
                1,
                'couldn\'t find local name "y" in the initial cluster configuration',
            ),
            "defrag": (1, 'required flag(s) "data-dir" not set'),
            "defrag --data-dir": (1, "flag needs an argument: --data-dir"),
            "hashkv x --rev=a": (1, 'invalid argument "a" for "--rev" flag: must be an integer'),
            "hashkv x --revision=1": (1, "unknown flag: --revision"),
            "migrate --data-dir=x --target-version=3.1": (
                128,
                'target version "3.1" not supported. Minimal "3.5"',
            ),
            "migrate --data-dir=x --target-version=3": (
                128,
                'wrong target version format, expected "X.Y", got "3"',
            ),
        }.items():
            self.assertEqual(reason, self.run_expecting_error(*line.split(), status=status), line)

    def test_every_command_has_a_valid_example_and_shell_completion(self) -> None:
        for command in UTL_TOOL.commands():
            self.assertIn(f"'{command.name} '*)", self.run_successfully("completion", "bash"))
            if command.run is not None:
                help_text = self.run_successfully(*command.example.split(), "--help")
                self.assertIn(f"twistedetcdutl {command.example}", help_text)
                self.assertEqual(help_text, self.run_successfully("help", *command.name.split()))

    def test_command_lookup_skips_boolean_flags_and_suggests_for_typos(self) -> None:
        self.assertEqual("recover", find_command(UTL_TOOL, ["--yes", "recover", "x"]).command.name)
        self.assertRaisesRegex(
            CommandError, '(?s)unknown command "defarg".*defrag', find_command, UTL_TOOL, ["defarg"]
        )

    def test_every_group_fails_for_an_unknown_subcommand(self) -> None:
        for group in (command.name for command in UTL_TOOL.commands() if command.run is None):
            self.assertIn("COMMANDS:", self.run_successfully(group))
            for rest in (["nope"], ["nope", "--help"], ["nope", "--no-such-flag"], ["--", "nope"], [""]):
                status, output, errors = self.run_command(group, *rest)
                self.assertEqual((1, ""), (status, output))
                self.assertIn(f'Error: unknown command "{group} ', errors)
        reason = 'Error: unknown command "wal backup" for "twistedetcdutl"\n'
        hint = "Run 'twistedetcdutl --help' for usage.\n"
        self.assertEqual((1, "", reason + hint), self.run_command("wal", "backup"))

    def test_every_command_that_only_the_other_tool_has_is_referred_to_it(self) -> None:
        own = [command.name for command in UTL_TOOL.commands()]
        for command in CTL_TOOL.commands():
            is_own = any(name.startswith(command.name) for name in own)  # "du" abbreviates "dump"
            if command.run is not None and not is_own:
                status, output, errors = self.run_command(*command.example.split())
                self.assertEqual((1, ""), (status, output))
                self.assertIn(f"\nUse 'twistedetcdctl {command.name}' instead.", errors)

    def test_help_lists_the_commands_or_the_flags_of_one_command(self) -> None:
        self.assertIn("snapshot restore", self.run_successfully())
        self.assertIn("--initial-cluster=", self.run_successfully("snapshot", "restore", "--help"))
        self.assertNotIn("convert", self.run_successfully("snapshot"))


@extended
class SnapshotRestoreTests(UtlCase):
    """``snapshot restore`` creates a member of a new cluster."""

    @inlineCallbacks
    def test_restored_member_has_all_data_and_accepts_writes(self) -> Any:
        """The old membership is gone, and a second restore into the same directory is refused."""
        directory = self.restore_snapshot("new", "--bump-revision=0")
        self.assertEqual(
            f'data-dir "{directory}" not empty or could not be read',
            self.run_expecting_error("snapshot", "restore", self.snapshot_path, f"--data-dir={directory}"),
        )
        etcd = yield self.start_member(directory)
        kv_hash = yield etcd.member.store_hasher.hash(0)
        self.assertEqual(self.hash, kv_hash)
        self.assertEqual([etcd.member.identity], etcd.member.cluster.members)
        self.assertEqual({b"leased"}, set(etcd.member.leases.lessor.keys(7, 9)))
        yield put(etcd, b"new")
        self.assertEqual(33, etcd.member.store.revision)

    @inlineCallbacks
    def test_bump_revision_raises_the_revision_and_compacts_the_history(self) -> Any:
        directory = self.restore_snapshot("bumped", "--bump-revision=1000", "--mark-compacted")
        for _ in range(2):
            etcd = yield self.start_member(directory)
            self.assertEqual((1032, 1032), (etcd.member.store.revision, etcd.member.store.compact_revision))
            self.assertEqual(11, etcd.member.store.count(b"\0", b""))
            yield etcd.stopService()

    def test_restore_leaves_no_files_after_a_damaged_snapshot_or_full_disk(self) -> None:
        with open(self.snapshot_path, "rb") as file:
            original = file.read()
        before = set(os.listdir(os.path.dirname(os.path.abspath(self.directory))))
        restore = ("snapshot", "restore", self.snapshot_path, f"--data-dir={self.directory}.bad")
        for content, reason in {
            original[:-32]: "snapshot missing hash but --skip-hash-check=false",
            original[:5000] + b"\xff" + original[5001:]: "expected sha256 ",
            b"": "is cut short",
        }.items():
            with open(self.snapshot_path, "wb") as file:
                file.write(content)
            self.assertIn(reason, self.run_expecting_error(*restore))
        with open(self.snapshot_path, "wb") as file:
            file.write(original[: len(original) // 2])
        self.assertIn("is cut short", self.run_expecting_error(*restore, "--skip-hash-check"))
        self.assertIn(f"{self.snapshot_path} is cut short", self.run_expecting_error(*restore))
        with open(self.snapshot_path, "wb") as file:
            file.write(original)
        full = OSError(28, "No space left on device", "store")
        with mock.patch.object(install_module, "_generate_write_batches", side_effect=full):
            self.assertEqual("store: No space left on device", self.run_expecting_error(*restore))
        self.assertEqual(before, set(os.listdir(os.path.dirname(os.path.abspath(self.directory)))))


class ConversionTests(UtlCase):
    """``convert``, ``defrag`` and ``migrate``."""

    @extended
    def test_conversion_recognizes_the_current_backend_in_upper_case(self) -> None:
        error = self.run_expecting_error(
            "convert", f"--data-dir={self.directory}", "--from=LMDB", "--to=LMDB"
        )
        self.assertIn("already uses the backend lmdb", error)

    @extended
    @inlineCallbacks
    def test_conversion_from_the_memory_backend_advises_a_start_with_the_new_backend(self) -> Any:
        shutil.rmtree(self.directory)
        convert = ("convert", f"--data-dir={self.directory}", "--to=lmdb")
        self.assertIn("no such file", self.run_expecting_error(*convert))
        etcd = yield self.started("--backend=memory")
        yield etcd.client.put("a", "1")
        yield etcd.stopService()
        self.assertIn("start it with another --backend", self.run_expecting_error(*convert))
        etcd = yield self.started("--backend=LMDB")
        record = yield etcd.client.get("a")
        self.assertEqual(b"1", record.value)

    @extended
    @inlineCallbacks
    def test_conversion_to_another_backend_and_back_preserves_the_hash(self) -> Any:
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        data_dir = f"--data-dir={self.directory}"
        self.assertIn(
            "uses the backend lmdb, not memory",
            self.run_expecting_error("convert", data_dir, "--from=memory", "--to=x"),
        )
        self.assertIn(
            "already uses the backend lmdb", self.run_expecting_error("convert", data_dir, "--to=lmdb")
        )
        self.assertIn("unknown backend 'x'", self.run_expecting_error("convert", data_dir, "--to=x"))
        self.assertIn("is not durable", self.run_expecting_error("convert", data_dir, "--to=memory"))
        for old, new in (("lmdb", "berkeleydb"), ("berkeleydb", "lmdb")):
            self.run_successfully("convert", data_dir, f"--from={old}", f"--to={new}")
            etcd = yield self.started(f"--backend={new}")
            kv_hash = yield etcd.member.store_hasher.hash(0)
            self.assertEqual(self.hash, kv_hash)
            error = self.run_expecting_error("defrag", data_dir, "--timeout=1ns")
            self.assertIn("is in use by another member", error)
            yield etcd.stopService()
        self.run_successfully("defrag", data_dir)
        self.assertIn(f"{self.hash.hash}, ", self.run_successfully("hashkv", self.directory))

    def test_migrate_sets_the_storage_version_and_rejects_unsupported_ones(self) -> None:
        data_dir = f"--data-dir={self.directory}"
        for version, storage_version in (("3.5", ""), ("3.6", "3.6.0")):
            self.run_successfully("migrate", data_dir, f"--target-version={version}")
            summary = json.loads(self.run_successfully("snapshot", "status", self.directory, "-wjson"))
            self.assertEqual(storage_version, summary["version"])
        self.assertIn(
            'version "3.9.0" is not supported',
            self.run_expecting_error("migrate", data_dir, "--target-version=3.9"),
        )


class WALCommandTests(UtlCase):
    """``wal verify`` and ``wal dump``."""

    @inlineCallbacks
    def test_wal_dump_prints_long_keys_whole(self) -> Any:
        key = "k" * 2000
        etcd = yield self.start_member(self.directory)
        yield put(etcd, key.encode(), b"v")
        yield etcd.stopService()
        self.assertIn(f'"{key}"', self.run_successfully("wal", "dump", self.directory))

    def test_wal_dump_shows_the_empty_entry_of_a_new_leader_as_nothing(self) -> None:
        entries = self.run_successfully("wal", "dump", self.directory).splitlines()
        self.assertEqual("2\t2\tnothing", entries[1])

    def test_wal_dump_omits_values_and_verify_reports_the_corrupt_offset(self) -> None:
        wal = os.path.join(self.directory, "member", "wal")
        self.assertRegex(
            self.run_successfully("wal", "verify", wal),
            r"(?s)^member [0-9a-f]+ of cluster .* entries, 1 to \d+$",
        )
        entries = self.run_successfully("wal", "dump", wal).splitlines()
        self.assertRegex(entries[0], r"^1\t1\tADD_NODE [0-9a-f]+$")
        self.assertTrue(any(line.endswith('put [{"key": "k3"}]') for line in entries))
        self.assertEqual(
            entries[-3:],
            self.run_successfully("wal", "dump", wal, f"--from-index={len(entries) - 2}").splitlines(),
        )
        [segment] = [name for name in os.listdir(wal) if name.endswith("0.wal")]
        with open(os.path.join(wal, segment), "r+b") as file:
            file.seek(300)
            file.write(b"\xff" * 8)
        self.assertRegex(self.run_expecting_error("wal", "verify", wal), "is corrupt at offset")
        self.assertRegex(self.run_expecting_error("wal", "verify", self.directory), "is corrupt at offset")


class RecoverTests(UtlCase):
    """``recover``, after quorum loss."""

    @extended
    @inlineCallbacks
    def test_recover_forces_a_single_member_cluster_only_with_the_yes_flag(self) -> Any:
        flags = (
            "--name=one",
            f"--initial-cluster=one={PEER_URL_PREFIX}1,two={PEER_URL_PREFIX}2,three={PEER_URL_PREFIX}3",
        )
        data_dirs = {
            name: self.restore_snapshot(
                name, f"--name={name}", *flags[1:], f"--initial-advertise-peer-urls={PEER_URL_PREFIX}{number}"
            )
            for number, name in enumerate(("one", "two", "three"), 1)
        }
        self.assertIn(
            "different clusters",
            self.run_expecting_error("recover", "--yes", self.directory, data_dirs["one"]),
        )
        lines = self.run_successfully("recover", data_dirs["one"]).splitlines()
        self.assertRegex(lines[1], r"without ([0-9a-f]+ \((two|three)\)(, )?){2}\.$")
        self.assertEqual(lines, self.run_successfully("recover", data_dirs["one"]).splitlines())
        self.run_successfully("recover", "--yes", data_dirs["one"])
        etcd = yield self.start_member(data_dirs["one"], "--name=one")
        self.assertEqual(["one"], [member.name for member in etcd.member.cluster.members])
        yield put(etcd, b"alive")
        yield etcd.stopService()
        self.assertRegex(
            self.run_expecting_error("recover", *data_dirs.values()),
            r"different clusters: .*\(recovered-.*\(restored-",
        )
        self.run_expecting_error("recover", status=128)

    def test_recover_escapes_member_names(self) -> None:
        data_dir = self.restore_snapshot(
            "one",
            "--name=one\x1bc",
            f"--initial-cluster=one\x1bc={PEER_URL_PREFIX}1,two\x1bc={PEER_URL_PREFIX}2",
            f"--initial-advertise-peer-urls={PEER_URL_PREFIX}1",
        )
        report = self.run_successfully("recover", data_dir)
        self.assertIn(r'("one\x1bc")', report)
        self.assertIn(r'("two\x1bc")', report)

    def test_recover_reads_a_store_whose_storage_version_differs_from_its_cluster_version(self) -> None:
        """A snapshot that etcd saves just after a version change has the same mismatch."""
        self.run_successfully("migrate", f"--data-dir={self.directory}", "--target-version=3.7")
        self.assertIn(f"{self.directory}: member ", self.run_successfully("recover", self.directory))


@extended
class KilledMemberTests(UtlCase):
    """A killed member has its latest changes only in its WAL."""

    @inlineCallbacks
    def test_every_reader_of_the_store_warns_after_a_kill_but_not_after_a_clean_stop(self) -> Any:
        etcd = yield self.start_member(self.directory, "--backend-batch-interval=1h")
        yield put(etcd, b"late", b"")
        killed = f"{self.directory}.killed"
        shutil.copytree(self.directory, killed)
        yield etcd.stopService()
        for directory in killed, self.directory:
            database = f"{directory}/member/snap/db"
            for command in (
                ("dump", directory, "", "--prefix", "--without-wal"),
                ("dump", database, "", "--prefix"),
                ("hashkv", database),
                ("snapshot", "status", directory),
                ("snapshot", "restore", database, "--skip-hash-check", f"--data-dir={directory}.restored"),
            ):
                status, _, err = self.run_command(*command)
                self.assertEqual(0, status, err)
                self.assertEqual(directory == killed, "only in the WAL" in err, command)

    @inlineCallbacks
    def test_no_command_warns_after_a_clean_stop_whose_last_request_changed_nothing(self) -> Any:
        etcd = yield self.start_member(self.directory)
        yield etcd.member.committer.flush()
        unmet = TxnRequest(compare=[{"key": b"k", "version": 77}], success=[{"request_put": {"key": b"k"}}])
        yield propose(etcd, "txn", unmet)
        yield etcd.stopService()
        for command in (
            ("snapshot", "status", self.directory),
            ("convert", f"--data-dir={self.directory}", "--to=etcd"),
        ):
            status, _, err = self.run_command(*command)
            self.assertEqual(0, status, err)
            self.assertNotIn("WAL", err)

    @inlineCallbacks
    def test_a_reader_finds_the_wal_from_any_working_directory(self) -> Any:
        etcd = yield self.start_member(self.directory, "--backend-batch-interval=1h")
        yield put(etcd, b"late", b"")
        killed = f"{self.directory}.killed"
        shutil.copytree(self.directory, killed)
        yield etcd.stopService()
        for start in "", "member", "member/snap":
            for path in os.path.relpath("member/snap/db", start or "."), os.path.relpath(".", start or "."):
                with chdir(os.path.join(self.directory, start)):
                    self.run_successfully("snapshot", "status", path)
                with chdir(os.path.join(killed, start)):
                    self.assertIn("only in the WAL", self.run_command("snapshot", "status", path)[2])

    def test_a_reader_warns_if_the_wal_is_in_another_directory(self) -> None:
        shutil.move(f"{self.directory}/member/wal", f"{self.directory}.wal")
        for path in self.directory, f"{self.directory}/member/snap/db":
            status, _, err = self.run_command("hashkv", path)
            self.assertEqual(0, status, err)
            self.assertIn("its last changes may be missing", err)

    def run_readers_with_dead_mount(self, mount: str) -> list[tuple[int, str, str]]:
        """Run the commands that read a store, while nothing at or below ``mount`` can be examined."""
        real_stat = os.stat

        def stat(path: Any, **options: Any) -> os.stat_result:
            if f"/{mount}/" in f"{path}/":
                raise OSError(errno.ENOTCONN, "the mount is dead", path)
            return real_stat(path, **options)

        data_flag = f"--data-dir={self.directory}"
        with mock.patch("os.stat", stat):
            return [
                self.run_command("export", f"{self.snapshot_path}.2", data_flag, "--without-wal"),
                self.run_command("dump", self.directory, "", "--prefix", "--without-wal"),
                self.run_command("snapshot", "status", self.directory),
                self.run_command("hashkv", f"{self.directory}/member/snap/db"),
            ]

    def test_a_reader_only_warns_if_the_mount_of_the_wal_is_dead(self) -> None:
        for status, _, err in self.run_readers_with_dead_mount("member/wal"):
            self.assertEqual(0, status, err)
            self.assertRegex(err, "may have later changes, but cannot be read: .*the mount is dead")

    def test_a_reader_fails_if_the_mount_of_the_store_is_dead(self) -> None:
        for status, _, err in self.run_readers_with_dead_mount("member/snap"):
            self.assertNotEqual(0, status)
            self.assertIn("the mount is dead", err)


class ProgressBarTests(UtlCase):
    def test_progress_bar_on_a_terminal_ends_at_100_percent(self) -> None:
        err = io.StringIO()
        err.isatty = lambda: True  # type: ignore[method-assign]
        with redirect_stderr(err):
            self.assertEqual(0, run(["export", f"{self.snapshot_path}.2", f"--data-dir={self.directory}"]))
        self.assertTrue(err.getvalue().endswith(f"[{'#' * 40}] 100%\n"), err.getvalue())
