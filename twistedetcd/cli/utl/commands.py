"""The commands of ``twistedetcdutl`` and their flags."""

from collections.abc import Callable
from pkgutil import resolve_name
from typing import Any

from twistedetcd.cli.commands import Command, CommandLineTool
from twistedetcd.cli.completion import build_builtin_commands
from twistedetcd.cli.flags import DURATION_TYPE, TEXT_TYPE, Flag, FlagValueType
from twistedetcd.cli.moments import parse_age_seconds
from twistedetcd.cli.utl.arguments import (
    MARK_COMPACTED_FLAG,
    NEW_MEMBER_FLAGS,
    QUOTA_FLAG,
    RESTORE_FLAGS,
    SERVER_SWITCH_TYPE,
    SERVER_UINT_TYPE,
    ParsedCommandLine,
)


def _handler(name: str) -> Callable[[ParsedCommandLine], Any]:
    """Return the handler ``MODULE:FUNCTION``, imported when it runs: most need only a part of the code."""
    return lambda arguments: resolve_name(f"twistedetcd.cli.utl.handlers.{name}")(arguments)


_AGE_TYPE = FlagValueType(parse_age_seconds)
_DATA_DIR_FLAG = Flag("data-dir", TEXT_TYPE, "", "Data directory of a stopped member (required)")
_WAL_READING_FLAGS = (
    Flag("wal-dir", TEXT_TYPE, "", "The member's separate WAL directory, if it has one"),
    Flag("without-wal", SERVER_SWITCH_TYPE, "false", "Leave out the writes that only the member's WAL has"),
)
_TARGET_VERSION_FLAG = Flag("target-version", TEXT_TYPE, "", "Storage version to set, such as 3.5 (required)")
REQUIRED_FLAGS = (_DATA_DIR_FLAG, _TARGET_VERSION_FLAG)
COMMANDS_WITH_WRITE_OUT = ("snapshot status", "hashkv", "backup list", "dump")
"""The commands that support ``--write-out``."""
_BACKUP_FLAGS = (
    Flag("timeline", TEXT_TYPE, "", "ID of the timeline to use, as shown by backup list"),
    Flag("key-file", TEXT_TYPE, "", "File with the age keys of an encrypted backup"),
)

COMMANDS = (
    Command("snapshot", "<subcommand>", "Inspect and restore snapshot files"),
    Command(
        "snapshot status",
        "<file>",
        "Show a snapshot's hash, revision, key count and size",
        _handler("inspection:run_snapshot_status"),
        example="snapshot status backup.db -w table",
    ),
    Command(
        "snapshot restore",
        "<file>",
        "Create a member of a new cluster from a snapshot",
        _handler("restore:run_snapshot_restore"),
        RESTORE_FLAGS,
        example="snapshot restore backup.db --data-dir=m1.etcd",
    ),
    Command("backup", "<subcommand>", "Inspect and restore the continuous backups of --backup-to"),
    Command(
        "backup list",
        "<source>",
        "Show the restorable ranges, and which history is current",
        _handler("backup:run_backup_list"),
        _BACKUP_FLAGS,
        example="backup list s3://bucket/prefix",
    ),
    Command(
        "backup verify",
        "<source>",
        "Replay the backups and compare hashes",
        _handler("backup:run_backup_verify"),
        (
            *_BACKUP_FLAGS,
            Flag("max-age", _AGE_TYPE, "0s", "Fail if the backup ends longer ago than this"),
        ),
        example="backup verify /mnt/backups --max-age=10m",
    ),
    Command(
        "backup keep",
        "<source>",
        "Choose the history that an automatic restore gives; deletes no backup",
        _handler("backup:run_backup_keep"),
        _BACKUP_FLAGS,
        example="backup keep /mnt/backups --timeline=57d0ad7789e42fc7",
    ),
    Command(
        "backup prune",
        "<source>",
        "Delete the timelines to which no member writes any more",
        _handler("backup:run_backup_prune"),
        (
            *_BACKUP_FLAGS,
            Flag("older-than", _AGE_TYPE, "48h", "How long a timeline must be unused; 2m with --timeline"),
            Flag("yes", SERVER_SWITCH_TYPE, "false", "Delete them instead of printing the plan"),
        ),
        example="backup prune /mnt/backups --older-than=168h",
    ),
    Command(
        "backup restore",
        "<source>",
        "Restore the state at a revision or time",
        _handler("backup:run_backup_restore"),
        (
            Flag("to", TEXT_TYPE, "", "Revision (42), age (5m) or timestamp; the latest state if empty"),
            *_BACKUP_FLAGS,
            Flag("output", TEXT_TYPE, "", "Write this snapshot file instead of a data directory"),
            *RESTORE_FLAGS,
        ),
        example="backup restore /mnt/backups --to=2026-03-01T12:00:00Z --data-dir=m1.etcd",
    ),
    Command(
        "hashkv",
        "<file>",
        "Hash the key history, as the HashKV RPC does",
        _handler("inspection:run_hashkv"),
        (Flag("rev", SERVER_UINT_TYPE, "0", "Hash up to this revision; 0 for the latest"),),
        example="hashkv backup.db --rev=1000",
    ),
    Command(
        "dump",
        "<file> <key>",
        "Print the keys of a snapshot or a stopped member as JSON Lines, for twistedetcdctl revert --to-dump",
        _handler("dump:run_dump"),
        (
            Flag("match", TEXT_TYPE, "", "Select only keys that match this shell pattern; * also matches /"),
            Flag("prefix", SERVER_SWITCH_TYPE, "false", "Select every key that starts with <key>"),
            Flag("salvage", SERVER_SWITCH_TYPE, "false", "Print what is left of a damaged store, unverified"),
            *_WAL_READING_FLAGS,
        ),
        example="dump backup.db /app/ --prefix",
    ),
    Command(
        "defrag",
        "",
        "Reclaim free space in a stopped member's database",
        _handler("maintenance:run_defrag"),
        (_DATA_DIR_FLAG,),
        example="defrag --data-dir=m1.etcd",
    ),
    Command(
        "migrate",
        "",
        "Change a database's storage version",
        _handler("maintenance:run_migrate"),
        (
            _DATA_DIR_FLAG,
            _TARGET_VERSION_FLAG,
            Flag("force", SERVER_SWITCH_TYPE, "false", "Allow an unsupported target version"),
        ),
        example="migrate --data-dir=m1.etcd --target-version=3.5",
    ),
    Command(
        "convert",
        "",
        "Convert a member to another backend or WAL type, or back to etcd's format",
        _handler("maintenance:run_convert"),
        (
            _DATA_DIR_FLAG,
            Flag("to", TEXT_TYPE, "", "New backend, in the syntax of the server's --backend, or etcd"),
            Flag("wal", TEXT_TYPE, "", "New WAL type, in the syntax of the server's --wal; instead of --to"),
            Flag("from", TEXT_TYPE, "", "Fail unless this is the current backend"),
            Flag("wal-dir", TEXT_TYPE, "", "Separate WAL directory of the member, for --wal and --to=etcd"),
            QUOTA_FLAG,
        ),
        example="convert --data-dir=m1.etcd --to=berkeleydb",
    ),
    Command(
        "import",
        "<etcd-data-dir>|--from=URL",
        "Create a member from an etcd data directory or a running etcd",
        _handler("migration:run_import"),
        (
            *NEW_MEMBER_FLAGS,
            Flag("from", TEXT_TYPE, "", "Client URL of a running etcd; the cluster and TLS flags need this"),
            Flag("from-wal-dir", TEXT_TYPE, "", "Separate WAL directory of a stopped etcd"),
            QUOTA_FLAG,
            Flag("yes", SERVER_SWITCH_TYPE, "false", "Cut over once caught up, without waiting for Enter"),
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
        _handler("maintenance:run_export"),
        (_DATA_DIR_FLAG, *_WAL_READING_FLAGS),
        example="export backup.db --data-dir=m1.etcd",
    ),
    Command(
        "recover",
        "<data-dir>...",
        "After quorum loss, make the most up-to-date member a single-member cluster",
        _handler("maintenance:run_recover"),
        (
            Flag("yes", SERVER_SWITCH_TYPE, "false", "Perform the recovery instead of a dry run"),
            Flag("wal-dir", TEXT_TYPE, "", "Separate WAL directories, comma-separated, in the same order"),
            Flag(
                "bump-revision",
                SERVER_UINT_TYPE,
                "1000000000",
                "Add this to the revision, by default only if writes may be lost. 0 keeps the old revisions",
            ),
            MARK_COMPACTED_FLAG,
        ),
        example="recover m1.etcd m2.etcd",
    ),
    Command("wal", "<subcommand>", "Inspect a write-ahead log"),
    Command(
        "wal verify",
        "<dir>",
        "Check and summarize a WAL",
        _handler("wal:run_wal_verify"),
        example="wal verify m1.etcd",
    ),
    Command(
        "wal dump",
        "<dir>",
        "Print WAL entries without their values",
        _handler("wal:run_wal_dump"),
        (Flag("from-index", SERVER_UINT_TYPE, "0", "Raft index of the first entry to print"),),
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
    [*(command.name for command in COMMANDS if " " not in command.name), "version", "help", "completion"],
    lambda word: COMMANDS + build_builtin_commands(UTL_TOOL),
    tuple(flag for command in COMMANDS for flag in command.flags if flag.kind.is_switch),
)
