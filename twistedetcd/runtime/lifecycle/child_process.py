"""
Calls a function in a child process.

A thread that computes makes the reactor wait 5 ms for the GIL after each of its system calls, and a request
makes several.  A child process has its own GIL, and returns all its memory when it exits.
"""

import errno
import os
import pickle
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from threading import Thread

from twistedetcd.util.logger import Logger
from twistedetcd.version import __version__

NICENESS = 10
"""The child's priority is below the member's, but it still gets a tenth of a busy core."""
PARENT_CHECK_SECONDS = 1.0

_log = Logger()


def call_in_child_process[Result](work: Callable[[], Result]) -> Result:
    """
    Return the result of a picklable function without side effects.  This blocks.

    If no child can run the function, as in a frozen program or after an upgrade, it runs in this thread.

    Raises:
        OSError: The function raised it, or the child was killed.
    """
    try:
        outcome = _run_child(work)
    except Exception as error:
        _log.info("cannot use a child process; using a thread, which slows requests: {error}", error=error)
        return work()
    if isinstance(outcome, OSError):
        raise outcome
    return outcome


def _run_child[Result](work: Callable[[], Result]) -> Result | OSError:
    # Under uWSGI or PyInstaller, the executable is the application, which must not start a second time.
    if not os.path.basename(sys.executable or "").lower().startswith("python"):
        raise RuntimeError(f"{sys.executable} is not a Python interpreter")
    child = subprocess.run(
        [sys.executable, "-P", "-m", __name__, __version__, str(os.getpid())],
        input=pickle.dumps(work),
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        check=False,
    )
    if child.returncode < 0:  # If it ran out of memory, repeating the work here could kill the member.
        return OSError(errno.EIO, f"the child process was killed by signal {-child.returncode}")
    if child.returncode:
        raise RuntimeError(child.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    outcome: Result | OSError = pickle.loads(child.stdout)
    return outcome


def _exit_with_parent(parent_id: int) -> None:
    while os.getppid() == parent_id:
        time.sleep(PARENT_CHECK_SECONDS)
    os._exit(1)


def _serve_parent(version: str, parent_id: str) -> None:
    if version != __version__:
        sys.exit(f"release {__version__} has been installed since the start")
    Thread(target=_exit_with_parent, args=[int(parent_id)], daemon=True).start()
    work = pickle.load(sys.stdin.buffer)
    with suppress(PermissionError):  # A system call filter may forbid it.
        os.nice(NICENESS)
    try:
        outcome = work()
    except OSError as error:
        outcome = error
    pickle.dump(outcome, sys.stdout.buffer)


if __name__ == "__main__":
    _serve_parent(*sys.argv[1:])
