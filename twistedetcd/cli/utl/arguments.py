"""A parsed command line, and the flags that handlers as well as commands refer to."""

import sys
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.flags import TEXT_TYPE, Flag, FlagValueType
from twistedetcd.config.flagtable import DEFAULT_PEER_URL, SIGNED_INT_TYPE
from twistedetcd.config.kinds import BOOL_TYPE, UINT_TYPE

# Values have the server's syntax, which also allows "yes" and "1e9".
SERVER_SWITCH_TYPE, SERVER_UINT_TYPE = (
    FlagValueType(BOOL_TYPE.parse, is_switch=True),
    FlagValueType(UINT_TYPE.parse),
)
DEFAULT_INITIAL_CLUSTER = f"default={DEFAULT_PEER_URL}"
QUOTA_FLAG = Flag(
    "quota-backend-bytes",
    FlagValueType(SIGNED_INT_TYPE.parse),
    "0",
    "Fail if the new database takes over 90% of this quota",
)
NEW_MEMBER_FLAGS = (
    Flag("data-dir", TEXT_TYPE, "", "Data directory to create; NAME.etcd if empty"),
    Flag("wal-dir", TEXT_TYPE, "", "Write the WAL here instead of inside the data directory"),
    Flag("name", TEXT_TYPE, "default", "Name of the new member"),
    Flag(
        "initial-cluster", TEXT_TYPE, DEFAULT_INITIAL_CLUSTER, "NAME=URL of every member of the new cluster"
    ),
    Flag("initial-cluster-token", TEXT_TYPE, "etcd-cluster", "Token that makes the new cluster's IDs unique"),
    Flag(
        "initial-advertise-peer-urls",
        TEXT_TYPE,
        DEFAULT_PEER_URL,
        "URLs at which peers reach the new member",
    ),
    Flag("backend", TEXT_TYPE, "lmdb", "Storage backend, in the syntax of the server's --backend"),
    Flag("wal", TEXT_TYPE, "segments", "WAL type, in the syntax of the server's --wal"),
)
MARK_COMPACTED_FLAG = Flag(
    "mark-compacted",
    SERVER_SWITCH_TYPE,
    "false",
    "Compact at the new revision; the default without --bump-revision",
)
RESTORE_FLAGS = (
    *NEW_MEMBER_FLAGS,
    Flag("skip-hash-check", SERVER_SWITCH_TYPE, "false", "Accept a file whose SHA-256 is missing or wrong"),
    Flag(
        "bump-revision",
        SERVER_UINT_TYPE,
        "1000000000",
        "Add this to the revision; needs --mark-compacted. 0 keeps the old revisions. The default is a "
        "minimum",
    ),
    MARK_COMPACTED_FLAG,
    Flag(
        "initial-memory-map-size", SERVER_UINT_TYPE, "0", "Ignored; accepted for compatibility with etcdutl"
    ),
)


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
