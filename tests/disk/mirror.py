"""
Mirrors a real directory onto the simulated disk, to find the states that a power loss can leave.

Backends open their files by path, so an operation that involves one needs a real directory. The mirror looks
at that directory before each system call that changes or syncs it. It therefore sees every change, whether
`IFiles`, `os` or a C library made it.

LMDB and Berkeley DB sync the content of their files, so that counts as durable at once. Their names do not.
What happens inside those libraries is the subject of ``tests.backends.test_powercut``.
"""

import builtins
import errno
import io
import os
import shutil
import stat
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from threading import RLock
from traceback import extract_stack
from unittest import mock

from twistedetcd.backends.berkeleydb import BERKELEYDB_FILE_NAME, BerkeleyDBBackend
from twistedetcd.backends.lmdb import LMDBBackend, is_lmdb_file
from twistedetcd.errors import BackendError, DataDamagedError, MemberError
from twistedetcd.testing.simulated_files import _Directory, _Inode

CHANGES = ("mkdir", "rename", "replace", "link", "remove", "unlink", "rmdir", "pwrite")
SYNCS = ("fsync", "fdatasync")
STATS = ("stat", "lstat", "fstat")
READS = ("open", "listdir", "scandir", "pread", "statvfs")
COMMITS = ("commit",)
"""Stands for the ``write`` method of a backend."""
ALL_CALLS = (*CHANGES, "write", "truncate", "ftruncate", *SYNCS, *STATS, *READS, *COMMITS)
IO_ERROR = os.strerror(errno.EIO)


class _File(_Inode):
    """A file that keeps all of its unsynced writes or none. The WAL's tests cover torn writes."""

    def crashed(self, keep):
        is_kept = not self.dirty_sectors or keep()
        return super().crashed(lambda: is_kept)


class Mirror:
    """
    The simulated copy of a directory, whose present content counts as durable.

    Attributes:
        states: Each state found so far, and the first step at which a power loss can leave it.
    """

    def __init__(self, root, stack):
        self.states = {}
        self._root_directory = root
        self._stack = stack
        self._nodes = {}
        self._entries = {}
        self._moves = []
        self._disk = self._node(root)
        self.update()
        for node in self._nodes.values():
            node.sync()

    def intercept(self, name):
        """Return a replacement for ``os.<name>`` that first records what a power loss would leave."""
        real = getattr(os, name, None)

        def call(first, *arguments, **keywords):
            self.update()
            for state in self.after_power_loss():
                self.states.setdefault(state, f"before {name} of {first}")
            if name not in SYNCS:
                return real(first, *arguments, **keywords)
            self.sync(first)
            return None

        return call

    def sync(self, descriptor):
        """Make what the last `update` has found in a file or directory durable."""
        if (node := self._nodes.get(os.fstat(descriptor).st_ino)) is not None:
            node.sync()
            self._release_old_names(node)

    def fail_sync(self, descriptor):
        """Lose a file's unsynced content, as Linux does: no later sync writes it."""
        if isinstance(node := self._nodes.get(os.fstat(descriptor).st_ino), _File):
            node.simulate_failed_sync(lambda: False)

    def state(self, keeps_unsynced):
        """Return the state in which all unsynced changes survive, or none."""
        return tuple(_flatten(self._disk.crashed(lambda: keeps_unsynced), ""))

    def _release_old_names(self, synced):
        """Remove, unsynced, the old names of what has been moved to a directory that is now durable."""
        for move in [one for one in self._moves if one[2] in self._entries.get(synced, {}).values()]:
            self._moves.remove(move)
            directory, name, node = move
            if directory.names.get(name) is node:
                directory.record_change(name, None, None)

    def after_power_loss(self):
        """Return the states in which all unsynced changes survive, or none, or all but one, or only one."""
        states = set()
        for usual in (True, False):
            for exception in count():
                draws = count()

                def keep(draws=draws, usual=usual, exception=exception):
                    return usual != (next(draws) == exception)

                states.add(tuple(_flatten(self._disk.crashed(keep), "")))
                if next(draws) <= exception:
                    break
        return states

    def update(self):
        """Apply to the simulated disk, unsynced, what has changed in the real directory."""
        found = dict(self._scan(self._root_directory))
        arrived = {
            node
            for directory, entries in found.items()
            for name, node in entries.items()
            if self._entries.get(directory, {}).get(name) is not node
        }
        for directory, entries in found.items():
            before = self._entries.get(directory, {})
            gone = {node: name for name, node in before.items() if name not in entries}
            for name, node in entries.items():
                if before.get(name) is not node:
                    directory.record_change(gone.pop(node, None), name, node)
            for node, name in gone.items():
                # A move between directories is atomic, so the old name cannot go before the new one is
                # durable. Keeping the old name models that.
                if node in arrived:
                    self._moves.append((directory, name, node))
                else:
                    directory.record_change(name, None, None)
        self._entries = found

    def _scan(self, directory):
        entries = {}
        for path in sorted(directory.iterdir()):
            if path.name.endswith(("-lock", ".lock")):
                continue  # Lock files hold no data, and would multiply the states.
            entries[path.name] = node = self._node(path)
            if isinstance(node, _Directory):
                yield from self._scan(path)
            elif (content := path.read_bytes()) != node.data:
                node.mark_range_dirty(0, max(len(content), len(node.data)))
                node.data[:] = content
                if directory.name == os.path.dirname(BERKELEYDB_FILE_NAME) or is_lmdb_file(str(path)):
                    node.sync()
        yield self._node(directory), entries

    def _node(self, path):
        status = path.stat()
        if status.st_ino not in self._nodes:
            self._nodes[status.st_ino] = _Directory() if stat.S_ISDIR(status.st_mode) else _File()
            self._stack.callback(os.close, os.open(path, os.O_RDONLY))  # keeps the inode number from reuse
        return self._nodes[status.st_ino]


def _flatten(directory, prefix):
    for name, node in sorted(directory.names.items()):
        if isinstance(node, _Directory):
            yield prefix + name, None
            yield from _flatten(node, f"{prefix}{name}/")
        else:
            yield prefix + name, bytes(node.data)


def _put_state(root, state):
    shutil.rmtree(root)
    root.mkdir()
    for name, content in state:
        if content is None:
            (root / name).mkdir()
        else:
            (root / name).write_bytes(content)


def check_power_loss(root: Path, operation, check) -> None:
    """
    Run an operation, then put each state that a power loss can leave into ``root`` and check it.

    Args:
        root: The directory that the operation changes.
        operation: Called once, without arguments.
        check: Called for each state, with whether it can occur after the operation has returned.
    """
    with ExitStack() as stack:
        mirror = Mirror(root, stack)
        calls = {name: mirror.intercept(name) for name in (*CHANGES, *SYNCS)}
        with mock.patch.multiple(os, create=True, **calls):
            operation()
        mirror.update()
    final = mirror.after_power_loss()
    assert mirror.states.keys() - final, "the operation had no intermediate state"
    for state, step in {**mirror.states, **dict.fromkeys(final, "after the operation")}.items():
        _put_state(root, state)
        try:
            check(state in final)
        except Exception as error:
            sizes = {name: content and len(content) for name, content in state}
            raise AssertionError(f"a power loss {step} left {sizes}: {error!r}") from error


class FailingCall:
    """
    Makes one call on the files below ``root`` fail with an I/O error, and keeps a mirror up to date.

    Args:
        number: How many calls succeed first.
        names: The calls that count.

    Attributes:
        description: The call that has failed and its callers; empty until then.
    """

    def __init__(self, root, mirror, number, names):
        self.description = ""
        self._root, self._mirror, self._calls_left, self._names = str(root), mirror, number, names
        self._lock = RLock()
        self._is_mirroring = False

    def install(self, stack):
        """Intercept the calls until ``stack`` is closed."""
        targets = [(os, name, name) for name in ALL_CALLS if hasattr(os, name)]
        targets += [(builtins, "open", "open"), (io, "open", "open")]
        targets += [(LMDBBackend, "write", "commit"), (BerkeleyDBBackend, "write", "commit")]
        for owner, attribute, name in targets:
            replacement = self._wrap(getattr(owner, attribute), name)
            stack.enter_context(mock.patch.object(owner, attribute, replacement))

    def _wrap(self, real, name):
        def call(*arguments, **keywords):
            with self._lock:  # A bulk load syncs in a thread.
                if not self._is_mirroring and arguments:
                    self._before_call(name, arguments[0], "dir_fd" in keywords)
            return None if name in SYNCS else real(*arguments, **keywords)

        return call

    def _before_call(self, name, subject, is_relative):
        is_path = isinstance(subject, str | Path) and not is_relative  # and not a descriptor or a backend
        is_below_root = not is_path or str(subject).startswith(self._root)
        fails = False
        if name in self._names and is_below_root:
            fails = self._calls_left == 0
            self._calls_left -= 1
        self._is_mirroring = True
        try:
            if name in SYNCS:
                self._mirror.update()
                (self._mirror.fail_sync if fails else self._mirror.sync)(subject)
            if fails:
                callers = [frame.name for frame in extract_stack() if "/twistedetcd/" in frame.filename]
                self.description = f"{name} of {subject} in {' > '.join(callers[-5:])}"
        finally:
            self._is_mirroring = False
        if fails:
            raise BackendError(IO_ERROR) if name in COMMITS else OSError(errno.EIO, IO_ERROR)


def check_failed_calls(root: Path, operation, check, names=ALL_CALLS) -> None:
    """
    Repeat an operation from the same state, and fail each of its calls in turn.

    The operation must succeed, or report that very error, and not as damage.  What it leaves is checked
    twice: as it is, and after a power loss that keeps nothing unsynced.

    Args:
        root: The directory that the operation changes.
        operation: Called without arguments.  It raises `OSError` or `MemberError` if it fails.
        check: Called for each state, with whether the operation has succeeded.
        names: The calls that may fail.
    """
    with ExitStack() as stack:
        initial = Mirror(root, stack).state(keeps_unsynced=True)
    problems = []
    for number in count():
        _put_state(root, initial)
        with ExitStack() as stack:
            mirror = Mirror(root, stack)
            call = FailingCall(root, mirror, number, names)
            error = _run_with(call, operation)
            mirror.update()
        step = "the operation"
        try:
            if error is not None and not _reports_io_error(error):
                raise error
            step = "a restart"
            check(error is None)
            durable = mirror.state(keeps_unsynced=False)
            if durable != mirror.state(keeps_unsynced=True):
                step = "a restart after a power loss"
                _put_state(root, durable)
                check(error is None)
        except Exception as problem:
            if not call.description:
                raise
            problems.append(f"after call {number} failed ({call.description}), {step} gave {problem!r}")
        if not call.description:
            break
    assert number, "the operation made no such call"
    assert not problems, "\n".join(problems)


def _run_with(call, operation):
    """Return the error of an operation in which a call fails, if any."""
    with ExitStack() as stack:
        call.install(stack)
        try:
            operation()
        except Exception as error:
            return error
    return None


def _reports_io_error(error):
    is_named = isinstance(error, OSError | MemberError) and IO_ERROR.lower() in str(error).lower()
    return is_named and not isinstance(error, DataDamagedError)
