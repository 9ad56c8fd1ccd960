"""
Mirrors a real directory onto the simulated disk, to find the states that a power loss can leave.

Backends open their files by path, so an operation that involves one needs a real directory. The mirror looks
at that directory before each system call that changes or syncs it. It therefore sees every change, whether
`IFiles`, `os` or a C library made it.

An LMDB file syncs its own content, so that counts as durable at once. Its name does not.
"""

import os
import shutil
import stat
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from unittest import mock

from twistedetcd.backends.lmdb import is_lmdb_file
from twistedetcd.testing.simulated_files import _Directory, _Inode

CHANGES = ("mkdir", "rename", "replace", "link", "remove", "unlink", "rmdir", "pwrite")
SYNCS = ("fsync", "fdatasync")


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
            if (node := self._nodes.get(os.fstat(first).st_ino)) is not None:
                node.sync()
                self._release_old_names(node)
            return None

        return call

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
                if is_lmdb_file(str(path)):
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
        shutil.rmtree(root)
        root.mkdir()
        for name, content in state:
            if content is None:
                (root / name).mkdir()
            else:
                (root / name).write_bytes(content)
        try:
            check(state in final)
        except Exception as error:
            sizes = {name: content and len(content) for name, content in state}
            raise AssertionError(f"a power loss {step} left {sizes}: {error!r}") from error
