"""The commands of ``twistedetcdutl`` and their flags."""

from __future__ import annotations

import io
import json
import os
import sys
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from select import select
from typing import Any, NamedTuple

from twistedetcd.cli.commands import Command, CommandLineTool
from twistedetcd.cli.completion import build_builtin_commands
from twistedetcd.cli.errors import CommandError, bad_arguments_error
from twistedetcd.cli.flags import DURATION_TYPE, TEXT_TYPE, Flag, FlagValueType, parse_list
from twistedetcd.cli.moments import parse_age_seconds
from twistedetcd.cli.progress import make_progress_bar
from twistedetcd.cli.utl import logs
from twistedetcd.cli.utl.backup_list import format_ranges, list_ranges
from twistedetcd.cli.utl.backup_prune import NAMED_TIMELINE_DEAD_AFTER_SECONDS, prune_timelines
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.cli.utl.backups import BackupArchive, parse_restore_point
from twistedetcd.cli.utl.convert import (
    OLDEST_STORAGE_VERSION,
    convert_backend,
    defragment,
    export_snapshot,
    import_etcd_data_dir,
    set_storage_version,
)
from twistedetcd.cli.utl.dump import dump_lines
from twistedetcd.cli.utl.live_import import SourceEndpoint, import_live
from twistedetcd.cli.utl.printing import format_kv_hash, format_snapshot_status
from twistedetcd.cli.utl.recover import recover_from_quorum_loss
from twistedetcd.cli.utl.restore import (
    RestoreOptions,
    has_sha256_trailer,
    membership_from_options,
    restore,
    verify_sha256_trailer,
)
from twistedetcd.cli.utl.revision_bump import BUMP_MAX, RevisionBump
from twistedetcd.cli.utl.salvage import salvage_lines
from twistedetcd.cli.utl.status import compute_database_status, compute_kv_hash
from twistedetcd.cli.utl.stores import open_store_read_only, verify_backend
from twistedetcd.cli.utl.to_etcd import convert_to_etcd
from twistedetcd.cli.utl.wal_conversion import convert_wal
from twistedetcd.client.inspection.dump import KeySelection
from twistedetcd.client.txn import prefix, range_of
from twistedetcd.config.flagtable import SIGNED_INT_TYPE
from twistedetcd.config.kinds import BOOL_TYPE, UINT_TYPE
from twistedetcd.errors import MemberError, StoreDamagedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.startup.conversion.etcd_data import check_quota_headroom
from twistedetcd.startup.store.detection import ETCD_STORE_NAME
from twistedetcd.startup.wal_selection import DEFAULT_WAL


class ParsedCommandLine(NamedTuple):
    """A parsed command line.  A handler takes one and returns the text to print, if any."""

    program: str
    command: str
    positionals: Sequence[str]
    flags: Mapping[str, Any]
    given_flag_names: Collection[str]

    def single_argument(self) -> str:
        """Return the positional argument of a command that takes exactly one."""
        if len(self.positionals) != 1:
            raise bad_arguments_error(f"{self.command} requires exactly one argument")
        return self.positionals[0]

    def print_notice(self, text: str) -> None:
        """Print a line to stderr."""
        print(text, file=sys.stderr, flush=True)

    def check_size_against_quota(self, size_bytes: int) -> None:
        """Refuse a database that is too large for the given quota, or warn if only the default is known."""
        quota_bytes = self.flags[_QUOTA_FLAG.name]
        try:
            check_quota_headroom(size_bytes, quota_bytes)
        except MemberError as error:
            if quota_bytes:
                raise
            self.print_notice(f"Warning: {error}")


def _snapshot_status_command(arguments: ParsedCommandLine) -> str:
    path = arguments.single_argument()
    with open_store_read_only(path) as store:
        verify_backend(store.backend, path)
        text = format_snapshot_status(compute_database_status(store), arguments.flags["write-out"])
    # A member's own database never has a digest.
    if os.path.isfile(path) and (has_sha256_trailer(path) or not DataDirectory.is_database_path(path)):
        try:
            verify_sha256_trailer(path)
        except MemberError as error:
            arguments.print_notice(f"Warning: snapshot restore will refuse this file: {error}")
    return text


def _snapshot_restore_command(arguments: ParsedCommandLine) -> None:
    path, flags = arguments.single_argument(), arguments.flags
    options = _parse_restore_options(flags)
    cluster = restore(path, options, make_progress_bar())
    for member in cluster.members:
        urls = ",".join(member.peer_urls)
        arguments.print_notice(f"added member {member.id:x} [{urls}] to cluster {cluster.cluster_id:x}")
    if len(cluster.members) > 1:
        arguments.print_notice(
            "restore every member from this same file; members that differ refuse each other"
        )
    arguments.print_notice(f"restored snapshot {path} to {options.data_dir}")


def _parse_restore_options(flags: Mapping[str, Any]) -> RestoreOptions:
    if bool(flags.get("bump-revision")) != bool(flags.get("mark-compacted")):
        raise bad_arguments_error("--mark-compacted required if --revision-bump > 0")
    return RestoreOptions(
        data_dir=flags["data-dir"] or f"{flags['name']}.etcd",
        wal_dir=flags["wal-dir"],
        name=flags["name"],
        initial_cluster=flags["initial-cluster"],
        initial_cluster_token=flags["initial-cluster-token"],
        initial_advertise_peer_urls=flags["initial-advertise-peer-urls"],
        backend=flags["backend"],
        wal=flags["wal"],
        skip_hash_check=flags.get("skip-hash-check", False),
        bump_revision=flags.get("bump-revision", 0),
    )


def _open_backup_source(arguments: ParsedCommandLine) -> BackupSource:
    return BackupSource(arguments.single_argument(), arguments.flags["timeline"], arguments.print_notice)


def _open_backup_archive(arguments: ParsedCommandLine) -> BackupArchive:
    return BackupArchive(_open_backup_source(arguments), make_progress_bar())


def _backup_list_command(arguments: ParsedCommandLine) -> str:
    output_format = arguments.flags["write-out"]
    if output_format not in ("simple", "table", "json"):
        raise bad_arguments_error("backup list supports the output formats simple, table and json")
    rows = list_ranges(_open_backup_source(arguments))
    if output_format == "json":
        return json.dumps([row._asdict() for row in rows], separators=(",", ":"))
    return format_ranges(rows)


def _backup_verify_command(arguments: ParsedCommandLine) -> None:
    age_seconds_max = arguments.flags["max-age"] if "max-age" in arguments.given_flag_names else None
    if age_seconds_max is not None and age_seconds_max <= 0:
        raise bad_arguments_error("--max-age must be positive, such as 10m")
    _open_backup_archive(arguments).verify(print, age_seconds_max)


def _backup_prune_command(arguments: ParsedCommandLine) -> None:
    flags, given = arguments.flags, arguments.given_flag_names
    is_named, seconds = "timeline" in given, flags["older-than"]
    if is_named and not flags["timeline"]:
        raise bad_arguments_error("--timeline is empty; omit it to prune all unused timelines")
    if seconds < 0:
        raise bad_arguments_error("--older-than must not be negative")
    source = _open_backup_source(arguments)
    is_format_2 = any(file.sequence for file in source.selected_timelines[0].timeline.segments)
    if is_named and is_format_2 and "older-than" not in given:
        seconds = NAMED_TIMELINE_DEAD_AFTER_SECONDS
    cutoff_ms = max(0, int((time.time() - seconds) * 1000))
    prune_timelines(source, cutoff_ms, is_named, flags["yes"], print)


def _backup_restore_command(arguments: ParsedCommandLine) -> None:
    flags = arguments.flags
    goal, options = parse_restore_point(flags["to"]), _parse_restore_options(flags)
    if "to" in arguments.given_flag_names and not flags["to"]:
        arguments.print_notice(
            "Warning: --to is empty, so the latest state is restored, with any mistake in it"
        )
    if not flags["output"]:
        _open_backup_archive(arguments).restore(goal, options)
        if len(membership_from_options(options).members) > 1:
            arguments.print_notice(
                "Warning: every member must be restored to the same state, or they refuse each other, and "
                "running this command on each can give different ones. Restore once with --output, and run "
                "`snapshot restore` with that file on each; or, for a self-managing cluster, restore only "
                "one member, with only itself in --initial-cluster"
            )
        return
    for flag in _RESTORE_FLAGS:
        if flags[flag.name] != flag.default_value and flag.name != "skip-hash-check":
            raise bad_arguments_error(
                f"--{flag.name} cannot be used with --output; pass it to snapshot restore"
            )
    _open_backup_archive(arguments).export_snapshot(goal, flags["output"], not options.skip_hash_check)


def _hashkv_command(arguments: ParsedCommandLine) -> str:
    path = arguments.single_argument()
    with open_store_read_only(path) as store:
        # The hash is how an operator compares a suspect member with the others, so it is still printed.
        try:
            verify_backend(store.backend, path)
        except StoreDamagedError as error:
            arguments.print_notice(f"Warning: {error}")
        return format_kv_hash(compute_kv_hash(store, arguments.flags["rev"]), arguments.flags["write-out"])


def _dump_command(arguments: ParsedCommandLine) -> None:
    flags = arguments.flags
    if len(arguments.positionals) != 2 or not (arguments.positionals[1] or flags["prefix"]):
        raise bad_arguments_error('dump requires a snapshot file and a key; use "" --prefix for all keys')
    if flags["write-out"] not in ("simple", "json"):
        raise bad_arguments_error("dump supports the output formats simple and json")
    if "match" in arguments.given_flag_names and not flags["match"]:
        raise bad_arguments_error("--match is empty; omit it to select all keys")
    path, key = arguments.positionals[0], os.fsencode(arguments.positionals[1])
    keys = range_of(*prefix(key)) if flags["prefix"] else range_of(key, None)
    selection = KeySelection(**keys, match=os.fsencode(flags["match"]) or None)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8")
    count = 0
    lines = (
        salvage_lines(path, selection, arguments.print_notice)
        if flags["salvage"]
        else _verified_dump_lines(path, selection)
    )
    for line in lines:
        sys.stdout.write(line)
        count += 1
    sys.stdout.flush()
    if count == 2 and not flags["prefix"]:  # the header and the end record
        arguments.print_notice("The key does not exist. Add --prefix for the keys that start with it.")


def _verified_dump_lines(path: str, selection: KeySelection) -> Iterator[str]:
    try:
        with open_store_read_only(path) as store, closing(store.backend.read()) as view:
            if os.path.isfile(path) and has_sha256_trailer(path):
                verify_sha256_trailer(path)
            verify_backend(store.backend, path)
            yield from dump_lines(view, selection)
    except StoreDamagedError as error:
        raise StoreDamagedError(f"{error}; as a last resort, --salvage dumps what is left") from error


def _defrag_command(arguments: ParsedCommandLine) -> None:
    data_dir = arguments.flags["data-dir"]
    try:
        defragment(data_dir)
    except MemberError as error:
        raise MemberError(f"Failed to defragment etcd data[{data_dir}] ({error})") from error
    arguments.print_notice(f"finished defragmenting directory {data_dir}")


def _migrate_command(arguments: ParsedCommandLine) -> None:
    target = arguments.flags["target-version"]
    if target.count(".") != 1:
        raise bad_arguments_error(f'wrong target version format, expected "X.Y", got "{target}"')
    try:
        version = tuple(map(int, target.split(".")))
    except ValueError:
        raise bad_arguments_error(f"failed to parse target version: {target}") from None
    if version < tuple(map(int, OLDEST_STORAGE_VERSION.split("."))):
        raise bad_arguments_error(
            f'target version "{target}" not supported. Minimal "{OLDEST_STORAGE_VERSION}"'
        )
    changed = set_storage_version(arguments.flags["data-dir"], target, arguments.flags["force"])
    arguments.print_notice(
        f"{'updated storage version' if changed else 'storage version up-to-date'}: {target}"
    )


def _convert_command(arguments: ParsedCommandLine) -> None:
    flags = arguments.flags
    data_dir, target = flags["data-dir"], flags["to"]
    if not (target or flags["wal"]):
        raise CommandError('required flag(s) "to" not set; to change only the WAL type, pass --wal')
    if flags["wal"]:
        if target or flags["from"]:
            raise bad_arguments_error("--wal cannot be used with --to or --from; convert one at a time")
        old_files = convert_wal(data_dir, flags["wal-dir"], flags["wal"])
        arguments.print_notice(
            f"converted the WAL of {data_dir} to {flags['wal']}; you can delete the old one, {old_files}"
            if old_files
            else f"the WAL of {data_dir} already has the type {flags['wal'].partition(':')[0]}"
        )
        return
    if target == ETCD_STORE_NAME:
        series = convert_to_etcd(
            data_dir, flags["wal-dir"], flags["from"], make_progress_bar(), arguments.check_size_against_quota
        )
        target = f"{ETCD_STORE_NAME} {series}".strip()
    else:
        convert_backend(data_dir, flags["from"], target, arguments.check_size_against_quota)
    arguments.print_notice(f"converted {data_dir} to {target}")


def _import_command(arguments: ParsedCommandLine) -> str:
    flags = arguments.flags
    if not flags["from"]:
        source, data_dir = arguments.single_argument(), _parse_restore_options(flags).data_dir
        wal_dirs = flags["from-wal-dir"], flags["wal-dir"]
        for warning in import_etcd_data_dir(
            source,
            data_dir,
            flags["backend"],
            make_progress_bar(),
            *wal_dirs,
            arguments.check_size_against_quota,
            flags["wal"],
        ):
            arguments.print_notice(f"Warning: {warning}")
        arguments.print_notice(f"imported {source} to {data_dir}")
        return ""
    if arguments.positionals:
        raise bad_arguments_error("import takes a data directory or --from, not both")
    access = SourceEndpoint(flags["from"], flags["user"], flags["cacert"], flags["cert"], flags["key"])
    options = _parse_restore_options(flags)
    urls = options.initial_advertise_peer_urls
    if options.initial_cluster == _DEFAULT_INITIAL_CLUSTER:
        own_peers = ",".join(f"{options.name}={url}" for url in urls.split(","))
        options = replace(options, initial_cluster=own_peers)
    if urls == _DEFAULT_PEER_URL:
        arguments.print_notice(
            f"Warning: the new member will have the peer URL {urls}, which other machines cannot reach; "
            "pass the member's --initial-advertise-peer-urls, or run `etcdctl member update` afterwards"
        )
    result = import_live(
        access,
        options,
        lambda: flags["yes"] or _enter_was_pressed(),
        arguments.print_notice,
        make_progress_bar(),
        arguments.check_size_against_quota,
    )
    return (
        f"{options.data_dir} has all data up to revision {result.revision}.  The etcd at {access.url} has "
        f"rejected writes for {result.read_only_seconds:.1f} s: stop it and start the new member, "
        "whose peer URL is "
        f"{urls}."
    )


def _enter_was_pressed() -> bool:
    """Return whether stdin has a line to read or has reached end of file."""
    return bool(select([sys.stdin], [], [], 0)[0])


def _export_command(arguments: ParsedCommandLine) -> None:
    data_dir = arguments.flags["data-dir"]
    applied = export_snapshot(data_dir, arguments.single_argument(), make_progress_bar())
    if warning := logs.unapplied_changes_warning(data_dir, applied):
        arguments.print_notice(warning)


def _recover_command(arguments: ParsedCommandLine) -> str:
    if not arguments.positionals:
        raise bad_arguments_error("recover requires the data directories of the surviving members")
    wal_dirs = parse_list(arguments.flags["wal-dir"])
    if wal_dirs and len(wal_dirs) != len(arguments.positionals):
        raise bad_arguments_error("--wal-dir must list one directory for each data directory")
    bump = RevisionBump(arguments.flags["bump-revision"], arguments.flags["mark-compacted"])
    if bump.mark_compacted and not bump.amount:
        raise bad_arguments_error("--mark-compacted needs a positive --bump-revision")
    if bump.amount > BUMP_MAX:
        raise bad_arguments_error(f"--bump-revision must not exceed {BUMP_MAX}")
    return "\n".join(
        recover_from_quorum_loss(
            arguments.positionals, arguments.flags["yes"], wal_dirs, bump if bump.amount else None
        )
    )


def _wal_verify_command(arguments: ParsedCommandLine) -> str:
    return "\n".join(logs.verify_and_summarize_wal(arguments.single_argument()))


def _wal_dump_command(arguments: ParsedCommandLine) -> str:
    return "\n".join(logs.dump_wal_entries(arguments.single_argument(), arguments.flags["from-index"]))


# Values have the server's syntax, which also allows "yes" and "1e9".
_SERVER_SWITCH_TYPE, _SERVER_UINT_TYPE = (
    FlagValueType(BOOL_TYPE.parse, is_switch=True),
    FlagValueType(UINT_TYPE.parse),
)
_AGE_TYPE = FlagValueType(parse_age_seconds)
_DEFAULT_PEER_URL = "http://localhost:2380"
_DEFAULT_INITIAL_CLUSTER = f"default={_DEFAULT_PEER_URL}"
_QUOTA_FLAG = Flag(
    "quota-backend-bytes",
    FlagValueType(SIGNED_INT_TYPE.parse),
    "0",
    "Fail if the new database takes over 90% of this quota",
)
_DATA_DIR_FLAG = Flag("data-dir", TEXT_TYPE, "", "Data directory of a stopped member (required)")
_TARGET_VERSION_FLAG = Flag("target-version", TEXT_TYPE, "", "Storage version to set, such as 3.5 (required)")
REQUIRED_FLAGS = (_DATA_DIR_FLAG, _TARGET_VERSION_FLAG)
COMMANDS_WITH_WRITE_OUT = ("snapshot status", "hashkv", "backup list", "dump")
"""The commands that support ``--write-out``."""
_NEW_MEMBER_FLAGS = (
    Flag("data-dir", TEXT_TYPE, "", "Data directory to create; NAME.etcd if empty"),
    Flag("wal-dir", TEXT_TYPE, "", "Write the WAL here instead of inside the data directory"),
    Flag("name", TEXT_TYPE, "default", "Name of the new member"),
    Flag(
        "initial-cluster", TEXT_TYPE, _DEFAULT_INITIAL_CLUSTER, "NAME=URL of every member of the new cluster"
    ),
    Flag("initial-cluster-token", TEXT_TYPE, "etcd-cluster", "Token that makes the new cluster's IDs unique"),
    Flag(
        "initial-advertise-peer-urls",
        TEXT_TYPE,
        _DEFAULT_PEER_URL,
        "URLs at which peers reach the new member",
    ),
    Flag("backend", TEXT_TYPE, "lmdb", "Storage backend, in the syntax of the server's --backend"),
    Flag("wal", TEXT_TYPE, DEFAULT_WAL, "WAL type, in the syntax of the server's --wal"),
)
_MARK_COMPACTED_FLAG = Flag(
    "mark-compacted", _SERVER_SWITCH_TYPE, "false", "Compact at the new revision; needs --bump-revision"
)
_RESTORE_FLAGS = (
    *_NEW_MEMBER_FLAGS,
    Flag("skip-hash-check", _SERVER_SWITCH_TYPE, "false", "Accept a file whose SHA-256 is missing or wrong"),
    Flag("bump-revision", _SERVER_UINT_TYPE, "0", "Add this number to the revision; needs --mark-compacted"),
    _MARK_COMPACTED_FLAG,
    Flag(
        "initial-memory-map-size", _SERVER_UINT_TYPE, "0", "Ignored; accepted for compatibility with etcdutl"
    ),
)
_TIMELINE_FLAG = Flag("timeline", TEXT_TYPE, "", "ID of the timeline to use, as shown by backup list")

COMMANDS = (
    Command("snapshot", "<subcommand>", "Inspect and restore snapshot files"),
    Command(
        "snapshot status",
        "<file>",
        "Show a snapshot's hash, revision, key count and size",
        _snapshot_status_command,
        example="snapshot status backup.db -w table",
    ),
    Command(
        "snapshot restore",
        "<file>",
        "Create a member of a new cluster from a snapshot",
        _snapshot_restore_command,
        _RESTORE_FLAGS,
        example="snapshot restore backup.db --data-dir=m1.etcd",
    ),
    Command("backup", "<subcommand>", "Inspect and restore the continuous backups of --backup-to"),
    Command(
        "backup list",
        "<source>",
        "Show the restorable ranges",
        _backup_list_command,
        (_TIMELINE_FLAG,),
        example="backup list s3://bucket/prefix",
    ),
    Command(
        "backup verify",
        "<source>",
        "Replay the backups and compare hashes",
        _backup_verify_command,
        (
            _TIMELINE_FLAG,
            Flag("max-age", _AGE_TYPE, "0s", "Fail if the backup ends longer ago than this"),
        ),
        example="backup verify /mnt/backups --max-age=10m",
    ),
    Command(
        "backup prune",
        "<source>",
        "Delete the timelines to which no member writes any more",
        _backup_prune_command,
        (
            _TIMELINE_FLAG,
            Flag("older-than", _AGE_TYPE, "48h", "How long a timeline must be unused; 2m with --timeline"),
            Flag("yes", _SERVER_SWITCH_TYPE, "false", "Delete them instead of printing the plan"),
        ),
        example="backup prune /mnt/backups --older-than=168h",
    ),
    Command(
        "backup restore",
        "<source>",
        "Restore the state at a revision or time",
        _backup_restore_command,
        (
            Flag("to", TEXT_TYPE, "", "Revision (42), age (5m) or timestamp; the latest state if empty"),
            _TIMELINE_FLAG,
            Flag("output", TEXT_TYPE, "", "Write this snapshot file instead of a data directory"),
            *_RESTORE_FLAGS,
        ),
        example="backup restore /mnt/backups --to=2026-03-01T12:00:00Z --data-dir=m1.etcd",
    ),
    Command(
        "hashkv",
        "<file>",
        "Hash the key history, as the HashKV RPC does",
        _hashkv_command,
        (Flag("rev", _SERVER_UINT_TYPE, "0", "Hash up to this revision; 0 for the latest"),),
        example="hashkv backup.db --rev=1000",
    ),
    Command(
        "dump",
        "<file> <key>",
        "Print a snapshot's keys as JSON Lines, for twistedetcdctl revert --to-dump",
        _dump_command,
        (
            Flag("match", TEXT_TYPE, "", "Select only keys that match this shell pattern; * also matches /"),
            Flag("prefix", _SERVER_SWITCH_TYPE, "false", "Select every key that starts with <key>"),
            Flag(
                "salvage", _SERVER_SWITCH_TYPE, "false", "Print what is left of a damaged store, unverified"
            ),
        ),
        example="dump backup.db /app/ --prefix",
    ),
    Command(
        "defrag",
        "",
        "Reclaim free space in a stopped member's database",
        _defrag_command,
        (_DATA_DIR_FLAG,),
        example="defrag --data-dir=m1.etcd",
    ),
    Command(
        "migrate",
        "",
        "Change a database's storage version",
        _migrate_command,
        (
            _DATA_DIR_FLAG,
            _TARGET_VERSION_FLAG,
            Flag("force", _SERVER_SWITCH_TYPE, "false", "Allow an unsupported target version"),
        ),
        example="migrate --data-dir=m1.etcd --target-version=3.5",
    ),
    Command(
        "convert",
        "",
        "Convert a member to another backend or WAL type, or back to etcd's format",
        _convert_command,
        (
            _DATA_DIR_FLAG,
            Flag("to", TEXT_TYPE, "", "New backend, in the syntax of the server's --backend, or etcd"),
            Flag("wal", TEXT_TYPE, "", "New WAL type, in the syntax of the server's --wal; instead of --to"),
            Flag("from", TEXT_TYPE, "", "Fail unless this is the current backend"),
            Flag("wal-dir", TEXT_TYPE, "", "Separate WAL directory of the member, for --wal and --to=etcd"),
            _QUOTA_FLAG,
        ),
        example="convert --data-dir=m1.etcd --to=berkeleydb",
    ),
    Command(
        "import",
        "<etcd-data-dir>|--from=URL",
        "Create a member from an etcd data directory or a running etcd",
        _import_command,
        (
            *_NEW_MEMBER_FLAGS,
            Flag("from", TEXT_TYPE, "", "Client URL of a running etcd; the cluster and TLS flags need this"),
            Flag("from-wal-dir", TEXT_TYPE, "", "Separate WAL directory of a stopped etcd"),
            _QUOTA_FLAG,
            Flag("yes", _SERVER_SWITCH_TYPE, "false", "Cut over once caught up, without waiting for Enter"),
            Flag("user", TEXT_TYPE, "", "NAME:PASSWORD of a user with the root role"),
            Flag("cacert", TEXT_TYPE, "", "PEM file of the CAs trusted for the source's certificate"),
            Flag("cert", TEXT_TYPE, "", "PEM file of the client certificate presented to the source"),
            Flag("key", TEXT_TYPE, "", "PEM file of the private key for --cert"),
        ),
        example="import /var/lib/etcd --data-dir=m1.etcd",
    ),
    Command(
        "export",
        "<file>",
        "Save a snapshot of a stopped member",
        _export_command,
        (_DATA_DIR_FLAG,),
        example="export backup.db --data-dir=m1.etcd",
    ),
    Command(
        "recover",
        "<data-dir>...",
        "After quorum loss, make the most up-to-date member a single-member cluster",
        _recover_command,
        (
            Flag("yes", _SERVER_SWITCH_TYPE, "false", "Perform the recovery instead of a dry run"),
            Flag("wal-dir", TEXT_TYPE, "", "Separate WAL directories, comma-separated, in the same order"),
            Flag("bump-revision", _SERVER_UINT_TYPE, "0", "Add this number to the revision"),
            _MARK_COMPACTED_FLAG,
        ),
        example="recover m1.etcd m2.etcd",
    ),
    Command("wal", "<subcommand>", "Inspect a write-ahead log"),
    Command(
        "wal verify", "<dir>", "Check and summarize a WAL", _wal_verify_command, example="wal verify m1.etcd"
    ),
    Command(
        "wal dump",
        "<dir>",
        "Print WAL entries without their values",
        _wal_dump_command,
        (Flag("from-index", _SERVER_UINT_TYPE, "0", "Raft index of the first entry to print"),),
        example="wal dump m1.etcd --from-index=100",
    ),
)
UTL_TOOL: CommandLineTool = CommandLineTool(
    "Inspect, restore and convert snapshots and the data of stopped members",
    (
        Flag(
            "timeout",
            DURATION_TYPE,
            "10s",
            "Time that defrag, hashkv and migrate wait for a locked database; 0 means no limit",
            is_newer_than_etcd_3_6=True,
        ),
        Flag(
            "write-out",
            TEXT_TYPE,
            "simple",
            "Format of status and hash output: simple, fields, json, table",
            "w",
        ),
    ),
    [*(one.name for one in COMMANDS if " " not in one.name), "version", "help", "completion"],
    lambda word: COMMANDS + build_builtin_commands(UTL_TOOL),
    tuple(flag for one in COMMANDS for flag in one.flags if flag.kind.is_switch),
)
