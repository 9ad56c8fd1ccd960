"""
Replacements for the predicates of `os.path` that raise I/O errors.

`os.path.exists` and its relatives return false whenever ``stat`` fails, and so do those of `pathlib` since
Python 3.14.  A caller that takes an I/O error for "absent" would then create a second store, or report a
lost file as damage.  These functions return false only if the path leads nowhere, or if permission is denied.
"""

import errno
import os
import stat

# With permission denied, the operation that follows fails too, and its error names the remedy.
_UNREACHABLE = frozenset(
    {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EACCES, errno.EPERM}
)


def exists(path: str | os.PathLike[str]) -> bool:
    """Return whether a path exists.  A dangling symbolic link does not."""
    return _read_mode(path, follow_symlinks=True) is not None


def lexists(path: str | os.PathLike[str]) -> bool:
    """Return whether a path exists, even as a dangling symbolic link."""
    return _read_mode(path, follow_symlinks=False) is not None


def is_file(path: str | os.PathLike[str]) -> bool:
    """Return whether a path leads to a regular file."""
    return stat.S_ISREG(_read_mode(path, follow_symlinks=True) or 0)


def is_directory(path: str | os.PathLike[str]) -> bool:
    """Return whether a path leads to a directory."""
    return stat.S_ISDIR(_read_mode(path, follow_symlinks=True) or 0)


def is_link(path: str | os.PathLike[str]) -> bool:
    """Return whether a path is a symbolic link."""
    return stat.S_ISLNK(_read_mode(path, follow_symlinks=False) or 0)


def is_same_file(path: str, status: os.stat_result) -> bool:
    """Return whether a path leads to the file or directory with this status.  Raises if access is denied."""
    try:
        return os.path.samestat(os.stat(path), status)
    except FileNotFoundError, NotADirectoryError:
        return False


def nearest_existing(path: str) -> str:
    """Return the real path of ``path`` if it exists, or else of its nearest ancestor that does."""
    path = os.path.realpath(path)
    while not exists(path):
        path = os.path.dirname(path)
    return path


def _read_mode(path: str | os.PathLike[str], *, follow_symlinks: bool) -> int | None:
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # No file has a null byte in its name.
        return None
    except OSError as error:
        if error.errno in _UNREACHABLE:
            return None
        raise
