"""
Generates ``options.py`` from the flag table.  ``make flags`` runs this module.

Type checkers read source files only, so `Options` cannot be built at run time.
"""

from pathlib import Path
from textwrap import indent, wrap

from twistedetcd.config.flagtable import SUPPORTED_FLAGS, Flag

OPTIONS_PATH = Path(__file__).resolve().parents[1] / "twistedetcd" / "config" / "options.py"

_OPTIONS_HEADER = '''\
"""The flags as Python keyword arguments.  Generated from the flag table by ``make flags``; do not edit."""

from collections.abc import Iterable
from datetime import timedelta
from os import PathLike
from typing import TypedDict


class Options(TypedDict, total=False):
    """The names and types of the options, for type checkers.  ``docs/flags.md`` describes them."""

    address: str | None
    """This member's peer address, as ``HOST:PORT``; it needs ``peers``.  Neither is a flag."""
    peers: str | Iterable[str] | None
    """The peer addresses of the seeds of a self-managing cluster, the same on every member."""
'''


def options_source() -> str:
    """Return the source of ``options.py``."""
    return _OPTIONS_HEADER + "".join(
        _option_source(flag) for flags in SUPPORTED_FLAGS.values() for flag in flags
    )


def _option_source(flag: Flag) -> str:
    lines = [f"{flag.name.replace('-', '_')}: {flag.kind.annotation}"]
    if flag.if_unset:  # The type alone would suggest that 0 or False is the default.
        lines += ['"""', *wrap(flag.description, 100, break_on_hyphens=False), '"""']
    return indent("\n".join(lines), "    ") + "\n"


if __name__ == "__main__":
    # Not printed for the shell to redirect: that would empty a module which this package imports.
    OPTIONS_PATH.write_text(options_source(), encoding="utf-8")
