"""Temporary copies of write-protected files, for a plugin that must write in order to read."""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from tempfile import TemporaryDirectory

from twistedetcd.errors import MemberError
from twistedetcd.files import paths
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.space import require_free_space


def is_tree_writable(path: str) -> bool:
    """Return whether this process may write to a directory and to everything below it."""
    return all(
        os.access(os.path.join(parent, name), os.W_OK)
        for parent, _, names in os.walk(path)
        for name in (os.curdir, *names)
    )


@contextmanager
def temporary_copy(
    path: str, names: Sequence[str], what: str, error_type: type[MemberError] = MemberError
) -> Iterator[str]:
    """Yield a copy of these entries of a directory, without their permissions; errors call it ``what``."""
    sources = [os.path.join(path, name) for name in names]
    with TemporaryDirectory(prefix="twistedetcd-") as copy:
        try:
            action = f"copy the read-only {what} to TMPDIR"
            require_free_space(LocalFiles(), copy, sum(map(_tree_size_bytes, sources)), action)
            for source in sources:
                _copy_tree(source, os.path.join(copy, os.path.basename(source)))
        except OSError as error:
            raise error_type(
                f"cannot copy the read-only {what} in {path} to {copy} (set by TMPDIR): {error}"
            ) from error
        yield copy


def _tree_size_bytes(path: str) -> int:
    if paths.is_directory(path):
        return sum(_tree_size_bytes(os.path.join(path, name)) for name in os.listdir(path))
    return os.path.getsize(path)


def _copy_tree(source: str, target: str) -> None:
    if paths.is_directory(source):
        os.mkdir(target)
        for name in os.listdir(source):
            _copy_tree(os.path.join(source, name), os.path.join(target, name))
    else:
        shutil.copyfile(source, target)
