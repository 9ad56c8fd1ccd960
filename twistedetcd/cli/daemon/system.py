"""Operating system settings of a standalone process: its name, reactor, clock and file descriptor limit."""

import os
import resource
import select
import shutil
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from twisted.application.reactors import installReactor
from twisted.python.runtime import platform

from twistedetcd.util.logger import Logger

_MACOS_OPEN_FILES_MAX = 10240
_log = Logger()


def set_process_name(argv: Sequence[str]) -> None:
    """Hide the interpreter from the command line, so that ``pgrep`` and ``pidof`` find the program."""
    program, *arguments = argv
    if not os.path.isfile(program):  # python -c
        return
    os.environ.setdefault("SPT_NOENV", "1")  # keeps /proc/PID/environ intact; must precede the import
    from setproctitle import setproctitle, setthreadtitle

    name = os.path.basename(program)
    # The kernel passes a script its path, even if it was started by name.
    title = " ".join([name if shutil.which(name) == program else program, *arguments])
    setproctitle(os.fsencode(title).decode(errors="replace"))
    setthreadtitle(name)  # the name that ``pgrep -x`` and ``killall`` match


def avoid_select_reactor() -> None:
    """Avoid Twisted's default on macOS, ``select``, which is limited to 1,024 descriptors."""
    if platform.isMacOSX() and "twisted.internet.reactor" not in sys.modules:
        installReactor("kqueue" if hasattr(select, "kqueue") else "poll")


def use_monotonic_clock() -> None:
    """
    Switch the reactor to the monotonic clock, so that setting the wall clock back does not delay timers.

    Call this after twistd forks and before any timer is scheduled.
    """
    from twisted.internet import reactor

    clock: Any = reactor
    if not clock.getDelayedCalls():
        clock.seconds = time.monotonic


def increase_descriptor_limit() -> None:
    """Raise the soft limit on file descriptors as far as allowed, since each client needs one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    # macOS reports an unlimited hard limit, but may reject a soft limit above OPEN_MAX.
    for wanted in (hard, max(soft, _MACOS_OPEN_FILES_MAX)):
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
    _log.warn("cannot raise the file descriptor limit above {limit}", limit=soft)
