"""Replaces the traceback of a compiled library that cannot be imported with one sentence."""

from __future__ import annotations

import sys
from types import TracebackType

_DISTRIBUTION_BY_PACKAGE = {
    "BTrees": "BTrees",
    "_cffi_backend": "cffi",
    "backports.zstd": "backports.zstd",
    "bcrypt": "bcrypt",
    "berkeleydb": "berkeleydb",
    "crc32c": "crc32c",
    "cryptography": "cryptography",
    "google.protobuf": "protobuf",
    "google_crc32c": "google-crc32c",
    "grpc": "grpcio",
    "lmdb": "lmdb",
    "persistent": "persistent",
    "pyrage": "pyrage",
    "setproctitle": "setproctitle",
    "yaml": "PyYAML",
}
_CAUSE_CHARACTERS_MAX = 160  # It may hold a compiler's whole command line.


def report_broken_libraries() -> None:
    """
    Make this process name the library and the remedy, if it ends because a library cannot be imported.

    The programs import each library only when they need it, so this hook is the one place that sees every
    such failure.  Only a program that owns its process may call this.
    """
    previous_hook = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
        if isinstance(error, Exception) and (distribution := _broken_distribution(error)):
            _print_advice(distribution, error)
        else:
            previous_hook(kind, error, traceback)

    sys.excepthook = hook


def _broken_distribution(error: Exception) -> str | None:
    """Return the innermost compiled library whose import raised the error."""
    from traceback import walk_tb

    # Not every failure is an ImportError: lmdb tries to compile itself, and passes on cffi's error.
    frames = [frame for frame, _ in walk_tb(error.__traceback__) if frame.f_code.co_name == "<module>"]
    modules = [(frame.f_globals.get("__name__"), frame.f_globals.get("__file__")) for frame in frames]
    if isinstance(error, ImportError):
        # A module that is missing, or is an extension, has no frame.
        modules.append((error.name, error.path))
    for module, file in reversed(modules):
        for package, distribution in _DISTRIBUTION_BY_PACKAGE.items():
            # These libraries are packages.  A plain file of that name is the user's, and hides the library.
            if module == package and file and file.endswith(f"{package}.py"):
                return None
            if f"{module}.".startswith(f"{package}."):
                return distribution
    return None


def _print_advice(distribution: str, error: Exception) -> None:
    from importlib.util import find_spec
    from shlex import quote

    from twistedetcd.cli.daemon.journal import print_fatal_error

    cause = " ".join(f"{type(error).__name__}: {error}".split())
    if len(cause) > _CAUSE_CHARACTERS_MAX:
        cause = f"{cause[: _CAUSE_CHARACTERS_MAX // 2]} ... {cause[-_CAUSE_CHARACTERS_MAX // 2 :]}"
    # pip's cache may hold the same broken build.
    command = f"{quote(sys.executable)} -m pip install --force-reinstall --no-cache-dir {distribution}"
    # Neither the image's environment nor uv's have pip.
    remedy = f"reinstall it with `{command}`" if find_spec("pip") else f"reinstall it in {sys.prefix}"
    print_fatal_error(f"Error: cannot import the library {distribution} ({cause}); {remedy}")
