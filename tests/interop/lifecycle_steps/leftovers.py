"""What a stopped member has left behind in its process."""

import os
import stat
import threading

from tests.descriptors import PROC_DIRECTORY, open_descriptors
from tests.files.directory_locks import is_locked
from tests.interop.lifecycle_steps.cases import WAIT_SECONDS_MAX
from tests.interop.lifecycle_steps.points import SteppingReactor


class Leftovers:
    """Compares the process with its state when this object was created."""

    def __init__(self, reactor: SteppingReactor, data_directory: str) -> None:
        self._reactor = reactor
        self._data_directory = data_directory
        self._threads = set(threading.enumerate())
        self._descriptors = set(open_descriptors())

    def find(self) -> list[str]:
        """Describe each thread, timer, descriptor and lock that remains.  A port is a descriptor."""
        for thread in threading.enumerate():
            if thread.name == "twistedetcd detached":
                thread.join(WAIT_SECONDS_MAX)  # It delivers its result just before it ends.
        found = [f"thread {thread.name}" for thread in set(threading.enumerate()) - self._threads]
        found += [f"timer {call.function!r}" for call in self._reactor.take_member_timers()]
        for descriptor, status in open_descriptors().items():
            if descriptor in self._descriptors:
                continue
            if stat.S_ISSOCK(status.st_mode):
                found.append("socket")
            elif not os.path.samestat(status, os.stat(os.devnull)):  # Twisted keeps one in reserve.
                found.append(f"descriptor of {os.path.realpath(f'{PROC_DIRECTORY}/{descriptor}')}")
        if os.path.isdir(self._data_directory) and is_locked(self._data_directory):
            found.append("lock on the data directory")
        return sorted(set(found))
