"""
How ``lock`` and ``run`` tie their command to themselves.

A process cannot tell whether a signal was sent to it alone, or to its whole group.  Therefore:

- Without a controlling terminal, the command leads its own process group.  Either kind of signal then reaches
  it once, through us.  SIGKILL cannot be forwarded, so a `Lifeline` has Linux pass it on.
- With a terminal, the command stays in our group, because only the foreground group may read the terminal.
"""

import ctypes
import fcntl
import os
import signal
import sys

_PR_SET_CHILD_SUBREAPER = 36


def has_controlling_terminal() -> bool:
    """Return whether this process has a terminal, which programs use even if stdin is redirected."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def adopt_orphans() -> None:
    """On Linux, become the parent of each descendant whose own parent ends.  The caller must reap them."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


class Lifeline:
    """
    A pipe through which Linux ends a command when this process ends.  ``PR_SET_PDEATHSIG`` misses a group.

    Both ends stay open for the life of this process, and no program inherits them.  The kernel then closes
    them in either order, and reports the first closing to the other end's owner, with a signal of our choice.
    It refers to the owner itself and not to its ID, so a process that reuses the ID gets no signal.
    """

    def __init__(self) -> None:
        self._ends = os.pipe()

    def attach(self, pid: int) -> None:
        """Choose SIGKILL for the group that a command leads, or else SIGTERM for the command."""
        if sys.platform == "linux":
            leads_group = os.getpgid(pid) == pid
            for end in self._ends:
                fcntl.fcntl(end, fcntl.F_SETOWN, -pid if leads_group else pid)
                fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL if leads_group else signal.SIGTERM)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def detach(self) -> None:
        """Let the command's processes outlive us."""
        for end in self._ends:
            fcntl.fcntl(end, fcntl.F_SETFL, 0)
