"""The commands, each with its flags and what it does."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from select import select
from types import MappingProxyType
from typing import Any, NamedTuple

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl import logs
from twistedetcd.cli.utl.convert import OLDEST, convert, defragment, export, import_member, migrate
from twistedetcd.cli.utl.live_import import Access, move
from twistedetcd.cli.utl.printing import hash_text, status_text
from twistedetcd.cli.utl.recover import recover
from twistedetcd.cli.utl.restore import Restoration, check_digest, has_digest, restore
from twistedetcd.cli.utl.status import hash_of, status_of
from twistedetcd.cli.utl.stores import check_there, store_at
from twistedetcd.config import ETCD_VERSION
from twistedetcd.config.kinds import BOOL, STRING, UINT, Kind
from twistedetcd.errors import MemberError

BAD_ARGUMENTS = 128


class BadArgumentsError(Exception):
    """Arguments that a command cannot work with; ends the program with status `BAD_ARGUMENTS`."""


class Option(NamedTuple):
    """A flag of a command."""

    kind: Kind
    default: str
    help: str
    required: bool = False


class Arguments(NamedTuple):
    """What a command was given."""

    words: Sequence[str]
    flags: Mapping[str, Any]
    form: str
    """The format of results."""
    progress: Progress


class Command(NamedTuple):
    """A command: the work of ``run`` is done when it returns, and what it returns is printed."""

    about: str
    run: Callable[[Arguments], str]
    options: Mapping[str, Option] = MappingProxyType({})
    words: str = ""
    """What follows its name."""
    has_formats: bool = False
    """Whether its results can be had in several."""


def _one(arguments: Arguments, command: str) -> str:
    """The one argument that a command takes."""
    if len(arguments.words) != 1:
        raise BadArgumentsError(f"{command} requires exactly one argument")
    return arguments.words[0]


def _version(arguments: Arguments) -> str:
    series = ETCD_VERSION.rpartition(".")[0]
    return f"twistedetcdutl version: {ETCD_VERSION}\nAPI version: {series}"


def _status(arguments: Arguments) -> str:
    path = _one(arguments, "snapshot status")
    with store_at(path) as found:
        text = status_text(status_of(found), arguments.form)
    # A member's own database never has a digest.
    if os.path.isfile(path) and (has_digest(path) or not os.path.abspath(path).endswith("/member/snap/db")):
        try:
            check_digest(path)
        except MemberError as error:
            _say(f"Warning: snapshot restore will refuse this file: {error}")
    return text


def _restore(arguments: Arguments) -> str:
    path, flags = _one(arguments, "snapshot restore"), arguments.flags
    if bool(flags["bump-revision"]) != flags["mark-compacted"]:
        raise BadArgumentsError("--mark-compacted required if --revision-bump > 0")
    restore(path, _restoration(flags), arguments.progress)
    return ""


def _restoration(flags: Mapping[str, Any]) -> Restoration:
    return Restoration(
        data_dir=flags["data-dir"] or f"{flags['name']}.etcd",
        wal_dir=flags["wal-dir"],
        name=flags["name"],
        initial_cluster=flags["initial-cluster"],
        initial_cluster_token=flags["initial-cluster-token"],
        initial_advertise_peer_urls=flags["initial-advertise-peer-urls"],
        backend=flags["backend"],
        skip_hash_check=flags.get("skip-hash-check", False),
        bump_revision=flags.get("bump-revision", 0),
    )


def _hash(arguments: Arguments) -> str:
    with store_at(_one(arguments, "hashkv")) as found:
        return hash_text(hash_of(found, arguments.flags["rev"]), arguments.form)


def _defragment(arguments: Arguments) -> str:
    data_dir = arguments.flags["data-dir"]
    try:
        defragment(data_dir)
    except MemberError as error:
        raise MemberError(f"Failed to defragment etcd data[{data_dir}] ({error})") from error
    return ""


def _migrate(arguments: Arguments) -> str:
    target = arguments.flags["target-version"]
    if target.count(".") != 1:
        raise BadArgumentsError(f'wrong target version format, expected "X.Y", got "{target}"')
    try:
        version = tuple(map(int, target.split(".")))
    except ValueError:
        raise BadArgumentsError(f"failed to parse target version: {target}") from None
    if version < tuple(map(int, OLDEST.split("."))):
        raise BadArgumentsError(f'target version "{target}" not supported. Minimal "{OLDEST}"')
    migrate(arguments.flags["data-dir"], target, arguments.flags["force"])
    return ""


def _convert(arguments: Arguments) -> str:
    flags = arguments.flags
    convert(flags["data-dir"], flags["from"], flags["to"])
    return ""


def _import(arguments: Arguments) -> str:
    flags = arguments.flags
    if not flags["from"]:
        source = _one(arguments, "import")
        import_member(
            source, flags["data-dir"] or f"{flags['name']}.etcd", flags["backend"], arguments.progress
        )
        return ""
    if arguments.words:
        raise BadArgumentsError("import takes a data directory or --from, not both")
    access = Access(flags["from"], flags["user"], flags["cacert"], flags["cert"], flags["key"])
    wanted = _restoration(flags)
    moved = move(access, wanted, _always if flags["yes"] else _entered, _say, arguments.progress)
    return (
        f"{wanted.data_dir} has all up to revision {moved.revision}.  The etcd at {access.url} has refused "
        f"changes for {moved.seconds:.1f} s: stop it, and start the member."
    )


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _always() -> bool:
    return True


def _entered() -> bool:
    """Whether a line, or the end of all lines, has come on stdin."""
    ready, _, _ = select([sys.stdin], [], [], 0)
    return bool(ready)


def _export(arguments: Arguments) -> str:
    data_dir = arguments.flags["data-dir"]
    applied = export(data_dir, _one(arguments, "export"), arguments.progress)
    if missing := logs.lacking(data_dir, applied):
        _say(missing)
    return ""


def _recover(arguments: Arguments) -> str:
    if not arguments.words:
        raise BadArgumentsError("recover requires the data directories of the members that are left")
    return "\n".join(recover(arguments.words, arguments.flags["yes"]))


def _wal_verify(arguments: Arguments) -> str:
    return "\n".join(logs.verified(_one(arguments, "wal verify")))


def _wal_dump(arguments: Arguments) -> str:
    directory = _one(arguments, "wal dump")
    check_there(directory)
    return "\n".join(logs.dumped(directory, arguments.flags["from-index"]))


_PEER_URL = "http://localhost:2380"
_DATA_DIR = Option(STRING, "", "the data directory of a member that does not run", required=True)
_BACKEND = Option(STRING, "lmdb", "the storage engine, as the server's flag")
_NEW_MEMBER = {
    "data-dir": Option(STRING, "", "where the member will be; NAME.etcd when empty"),
    "wal-dir": Option(STRING, "", "where its log will be, when not there"),
    "name": Option(STRING, "default", "what it will be called"),
    "initial-cluster": Option(STRING, f"default={_PEER_URL}", "NAME=URL of every member"),
    "initial-cluster-token": Option(STRING, "etcd-cluster", "keeps like clusters apart"),
    "initial-advertise-peer-urls": Option(STRING, _PEER_URL, "where the others will reach it"),
    "backend": _BACKEND,
}

COMMANDS: Mapping[str, Command] = MappingProxyType(
    {
        "snapshot status": Command("Say what a snapshot has", _status, words="FILE", has_formats=True),
        "snapshot restore": Command(
            "Make a member of a new cluster from a snapshot",
            _restore,
            {
                **_NEW_MEMBER,
                "skip-hash-check": Option(BOOL, "false", "take a file without its digest"),
                "bump-revision": Option(UINT, "0", "how much higher the revision will be"),
                "mark-compacted": Option(BOOL, "false", "have nobody ask for older ones; goes with that"),
                "initial-memory-map-size": Option(UINT, "0", "means nothing here"),
            },
            "FILE",
        ),
        "hashkv": Command(
            "Hash the keys of a store, as the members do",
            _hash,
            {"rev": Option(UINT, "0", "up to this revision; 0 for the last")},
            "FILE",
            True,
        ),
        "defrag": Command("Copy a store without its free pages", _defragment, {"data-dir": _DATA_DIR}),
        "migrate": Command(
            "Have a store be one of another version of etcd",
            _migrate,
            {
                "data-dir": _DATA_DIR,
                "target-version": Option(STRING, "", "such as 3.5", required=True),
                "force": Option(BOOL, "false", "set one that is not known"),
            },
        ),
        "convert": Command(
            "Move a store into another engine",
            _convert,
            {
                "data-dir": _DATA_DIR,
                "from": Option(STRING, "", "the engine that it has, to be sure"),
                "to": Option(STRING, "", "the new one, as the server's flag --backend", required=True),
            },
        ),
        "import": Command(
            "Make a member of an etcd: of its data directory, or of one that runs",
            _import,
            {
                **_NEW_MEMBER,
                "from": Option(STRING, "", "URL of an etcd that runs; the other flags are for this"),
                "yes": Option(BOOL, "false", "switch as soon as possible; otherwise when Enter is pressed"),
                "user": Option(STRING, "", "NAME:PASSWORD of a user with the role root"),
                "cacert": Option(STRING, "", "the authority that the etcd's certificate is from"),
                "cert": Option(STRING, "", "a certificate to show"),
                "key": Option(STRING, "", "its key"),
            },
            "ETCD_DIR|--from=URL",
        ),
        "export": Command(
            "Save a snapshot of a member that does not run", _export, {"data-dir": _DATA_DIR}, "FILE"
        ),
        "recover": Command(
            "Make a cluster of the member that knows most, when the majority is lost",
            _recover,
            {"yes": Option(BOOL, "false", "do it; otherwise only say what would be done")},
            "DATA_DIR...",
        ),
        "wal verify": Command("Read a whole log, and say what it has", _wal_verify, words="DIR"),
        "wal dump": Command(
            "Print the entries of a log, without values",
            _wal_dump,
            {"from-index": Option(UINT, "0", "the first one")},
            "DIR",
        ),
        "version": Command("Print the version", _version),
    }
)
