"""
``twistedetcd alias DIRECTORY``: install the programs under etcd's names, for existing playbooks and scripts.

The aliases are symbolic links, so they are easy to identify and remain valid after an upgrade.
"""

import os
from collections.abc import Mapping, Sequence

from twistedetcd.errors import ConfigError, UsageError

PROGRAM_BY_ALIAS: Mapping[str, str] = {
    "etcd": "twistedetcd",
    "etcdctl": "twistedetcdctl",
    "etcdutl": "twistedetcdutl",
}
"""The twistedetcd program that replaces each etcd program."""
ALIASES_USAGE_TEXT = """\
Usage: twistedetcd alias DIRECTORY

  Create symbolic links named etcd, etcdctl and etcdutl to the twistedetcd programs.
  DIRECTORY should be on your PATH. Existing files are never replaced, except links made by this command.
"""


def create_aliases(arguments: Sequence[str], program: str) -> str:
    """
    Create the ``etcd``, ``etcdctl`` and ``etcdutl`` symbolic links.

    Args:
        arguments: The command-line arguments after ``alias``.
        program: The path of the running program; the link targets are in the same directory.

    Returns:
        A report with one line per link created or skipped.

    Raises:
        UsageError: The arguments are not exactly one directory.
        ConfigError: A name is in use (nothing is changed), no target exists, or a link cannot be created.
    """
    if len(arguments) != 1 or arguments[0].startswith("-"):
        raise UsageError("`alias` takes exactly one argument: a directory")
    [directory] = arguments
    program_directory = os.path.dirname(os.path.realpath(program))
    targets = {
        name: os.path.join(program_directory, target_name) for name, target_name in PROGRAM_BY_ALIAS.items()
    }
    installed = {name: path for name, path in targets.items() if os.path.exists(path)}
    if not installed:
        raise ConfigError(f"cannot find {' or '.join(PROGRAM_BY_ALIAS.values())} in {program_directory}")
    conflicts = [
        path
        for name in installed
        if not _is_alias_path_available(path := os.path.join(directory, name), PROGRAM_BY_ALIAS[name])
    ]
    if conflicts:
        raise ConfigError(f"cannot replace existing files; remove them first: {', '.join(conflicts)}")
    lines = []
    for name, path in targets.items():
        link = os.path.join(directory, name)
        if name not in installed:
            lines.append(
                f"{link} skipped: {PROGRAM_BY_ALIAS[name]} is not installed; etcd's own {name} also works"
            )
            continue
        try:
            if os.path.islink(link):
                os.unlink(link)
            os.symlink(path, link)
        except OSError as error:
            raise ConfigError(f"cannot create {link}: {error.strerror}") from error
        lines.append(f"{link} -> {path}")
    return "\n".join(lines) + "\n"


def sibling_program_name(program: str, alias: str) -> str:
    """Return ``alias`` if ``program`` is an alias too, and otherwise the program that it stands for."""
    return alias if program in PROGRAM_BY_ALIAS else PROGRAM_BY_ALIAS[alias]


def _is_alias_path_available(path: str, target_name: str) -> bool:
    """Return whether a path is unused, or is already a symbolic link to the program named ``target_name``."""
    return not os.path.lexists(path) or (
        os.path.islink(path) and os.path.basename(os.readlink(path)) == target_name
    )
