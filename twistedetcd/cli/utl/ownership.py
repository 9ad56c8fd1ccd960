"""
Makes root write to another user's directory as that user, so that a member can open the new files.

Calling ``chown`` afterwards would miss an interrupted command, and would give away whatever a link in that
directory points to.  If the user lacks an access that the command needs, the command runs as root and warns.

Whose identity a command takes:

- ``recover``, ``defrag``, ``migrate`` and ``convert``: the owner of ``member`` in the data directory.
- ``snapshot restore``, ``backup restore`` and ``import``: the owner of the data directory or, if that is
  missing, of its nearest existing parent.
- ``backup keep`` and ``backup prune``: the owner of the timeline's directory or, if root owns that, of the
  backup directory.

Symbolic links are followed.  The command keeps Linux's ``CAP_DAC_READ_SEARCH``, if it has it, to read root's
files.
"""

import os
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext

from twistedetcd.files import paths
from twistedetcd.files.data_directory import STAGING_DIRECTORY_NAME, DataDirectory
from twistedetcd.files.store_directory import StoreDirectory
from twistedetcd.util.effective_user import User, effective_user


def as_member_owner(data_dir: str, wal_dir: str = "") -> AbstractContextManager[None]:
    """
    Change a stopped member as the owner of its ``member`` directory.

    The data directory itself may be a mount point that belongs to root, whichever user runs the member.
    """
    directory = DataDirectory(data_dir, wal_dir)
    if os.geteuid() or not paths.is_directory(directory.member):
        return nullcontext()
    outputs = [directory.member, *_store_paths(directory.store), *_with_files(directory.wal)]
    return as_owner(list(filter(paths.exists, outputs)))


def as_new_member_owner(data_dir: str, wal_dir: str, inputs: Sequence[str]) -> AbstractContextManager[None]:
    """Create a member as the owner of its data directory, or of the directory in which that is created."""
    leftover = os.path.join(data_dir, STAGING_DIRECTORY_NAME)
    return as_owner([data_dir, leftover, wal_dir or data_dir], inputs)


def as_owner_for_reading(directory: str) -> AbstractContextManager[None]:
    """Read a store or WAL whose plugin may create files when it opens them, for example to recover."""
    return as_owner(_with_files(directory), warns=False)


@contextmanager
def as_owner(outputs: Sequence[str], inputs: Sequence[str] = (), warns: bool = True) -> Iterator[None]:
    """
    If this process is root, act as the owner of the first output within the context.

    Args:
        outputs: The paths that are written.  A missing one stands for the directory in which it is created.
        inputs: The paths that are read, and directories whose files are.  Missing ones are ignored, since
            the command reports them.
        warns: Whether to print a warning if the process has to stay root.
    """
    with ExitStack() as stack:
        if not os.geteuid() and (user := User.owner_of(paths.nearest_existing(outputs[0]))).uid:
            code = [sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"), __file__]
            needs = [(paths.nearest_existing(path), os.W_OK, "write to") for path in outputs]
            read_paths = [*(path for source in inputs for path in _with_files(source)), *code]
            needs += [(path, os.R_OK, "read") for path in read_paths if paths.exists(path)]
            if obstacle := _become(user, needs, stack):
                stack.close()
                if warns:
                    print(
                        f"Warning: running as root, because {obstacle}. If the member runs as user "
                        f"{user.name}, make that user the owner of the new files.",
                        file=sys.stderr,
                    )
        yield


def _become(user: User, needs: Sequence[tuple[str, int, str]], stack: ExitStack) -> str:
    """Become a user until ``stack`` is closed, and return what keeps it from doing the work, if anything."""
    try:
        stack.enter_context(effective_user(user))
    except OSError as error:
        return f"this process cannot become user {user.name}: {error.strerror}"
    for path, mode, verb in needs:
        # A running member's retention may have deleted a file since it was listed.
        if not os.access(path, mode, effective_ids=True) and not _has_vanished(path):
            return f"user {user.name} cannot {verb} {path!r}"
    return ""


def _has_vanished(path: str) -> bool:
    try:
        os.stat(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _store_paths(store: StoreDirectory) -> Iterator[str]:
    """Yield what a backend changes in place.  Other files are replaced, which needs no access to them."""
    yield from (store.path, store.database)
    for name in store.subdirectories():
        yield from _with_files(store.child(name))


def _with_files(directory: str) -> list[str]:
    """Return a directory and its files, except for the hidden ones that a member has set aside."""
    try:
        names = os.listdir(directory) if paths.is_directory(directory) else []
    except PermissionError:  # The check of the directory itself reports this.
        names = []
    entries = (os.path.join(directory, name) for name in names if not name.startswith("."))
    return [directory, *filter(paths.is_file, entries)]
