"""The command registry of ``twistedetcdctl``."""

from collections.abc import Mapping, Sequence
from importlib import import_module

from twistedetcd.cli.commands import Command, CommandLineTool
from twistedetcd.cli.completion import build_builtin_commands
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS

MODULE_BY_COMMAND: Mapping[str, str] = {
    "get": "keys",
    "put": "keys",
    "del": "keys",
    "txn": "txn",
    "compaction": "keys",
    "alarm": "maintenance",
    "defrag": "endpoints",
    "endpoint": "endpoints",
    "move-leader": "members",
    "watch": "watch",
    "version": "completion",
    "lease": "leases",
    "member": "members",
    "snapshot": "maintenance",
    "make-mirror": "mirror",
    "lock": "locks",
    "elect": "locks",
    "auth": "users",
    "user": "users",
    "role": "roles",
    "check": "check",
    "completion": "completion",
    "downgrade": "maintenance",
    "help": "completion",
    "options": "options",
    "history": "inspection",
    "diff": "inspection",
    "revert": "revert",
    "undo": "revert",
    "dump": "inspection",
    "du": "inspection",
    "top": "inspection",
    "backup": "backup",
}
"""The module that defines each top-level command, so that only the invoked one is imported.

The order determines the suggestions for a mistyped command, and matches etcdctl's.
"""


def _import_commands_by_name(word: str) -> Sequence[Command]:
    if MODULE_BY_COMMAND[word] == "completion":
        return build_builtin_commands(CTL_TOOL)
    return tuple(import_module(f"twistedetcd.cli.ctl.{MODULE_BY_COMMAND[word]}").COMMANDS)


CTL_TOOL = CommandLineTool(
    "Read and write keys and administer a cluster through the etcd v3 API",
    GLOBAL_FLAGS,
    MODULE_BY_COMMAND,
    _import_commands_by_name,
)
