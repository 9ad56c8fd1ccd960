"""
Lets a root process write files as another user.

Only the effective IDs change.  The real user stays root, so the other user can neither trace nor signal the
process, which may hold root's credentials.
"""

import ctypes
import os
import pwd
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

# From linux/capability.h.
_CAPABILITY_VERSION_3 = 0x20080522
_CAP_DAC_READ_SEARCH = 1 << 2


class User(NamedTuple):
    """The name and IDs of a user."""

    name: str
    uid: int
    gid: int
    groups: list[int]

    @classmethod
    def owner_of(cls, path: str) -> User:
        """Return the owner of a file, after following symbolic links."""
        status = os.stat(path)
        try:
            entry = pwd.getpwuid(status.st_uid)
        except KeyError:  # usual in a container
            return cls(str(status.st_uid), status.st_uid, status.st_gid, [])
        # `chown USER` leaves a file in root's group, to which the user does not belong.
        gid = status.st_gid or entry.pw_gid
        return cls(entry.pw_name, status.st_uid, gid, os.getgrouplist(entry.pw_name, entry.pw_gid))


@contextmanager
def effective_user(user: User) -> Iterator[None]:
    """
    Write as ``user`` within the context.  On Linux, the thread can still read what root can.

    Raises:
        OSError: The process may not change its IDs.
    """
    with ExitStack() as undo:
        groups, gid, uid = os.getgroups(), os.getegid(), os.geteuid()
        os.setgroups(user.groups)
        undo.callback(os.setgroups, groups)
        os.setegid(user.gid)
        undo.callback(os.setegid, gid)
        os.seteuid(user.uid)
        undo.callback(os.seteuid, uid)
        if sys.platform == "linux":
            _enable_read_capability()
        yield


def _enable_read_capability() -> None:
    """
    Make ``CAP_DAC_READ_SEARCH`` the only effective capability, if the process has it.

    Opening the inputs beforehand is not enough: Python imports plugins late, a restore opens thousands of
    backup files, and boto3 reads credentials again when they expire.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # The low words of the effective, permitted and inheritable sets, and then their high words.
    words = (ctypes.c_uint32 * 6)()
    if libc.capget(header, words):
        raise OSError(ctypes.get_errno(), "capget failed")
    words[0], words[3] = words[1] & _CAP_DAC_READ_SEARCH, 0
    if libc.capset(header, words):
        raise OSError(ctypes.get_errno(), "capset failed")
