"""
An in-memory file system for tests and simulations that can lose unsynced data in a crash.

Faults are seeded.  A crash keeps an arbitrary subset of the unsynced sectors and a consistent subset of the
unsynced directory changes.  The disk can also fill up, return errors and add latency.  A failed fsync behaves
as on Linux: unwritten data still reads back from the cache, and the next fsync succeeds without writing it.
A crash returns a new disk, so the same state can be crashed many times.
"""

import errno
import os
import os.path
from collections.abc import Callable, Iterator
from random import Random
from typing import NamedTuple

from zope.interface import implementer

from twistedetcd.interfaces import IFile, IFiles

SECTOR_BYTES = 512

CrashSurvivalPredicate = Callable[[], bool]


class _Inode:
    """A file's cached contents, plus the on-disk contents of the sectors that differ."""

    def __init__(self, data: bytes = b"") -> None:
        self.data = bytearray(data)
        self.size_on_disk = len(data)
        self.sectors_on_disk: dict[int, bytes] = {}
        """On-disk contents of each sector that differs from the cache."""
        self.dirty_sectors: set[int] = set()
        """The sectors that the next sync will write."""
        self.locking_file_handle: SimulatedFile | None = None

    def mark_range_dirty(self, start: int, end: int) -> None:
        """Mark a byte range dirty and save its on-disk contents; call this before modifying it."""
        sectors = range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES))
        self.dirty_sectors.update(sectors)
        for sector in sectors:
            if sector not in self.sectors_on_disk:
                at = sector * SECTOR_BYTES
                self.sectors_on_disk[sector] = bytes(self.data[at : at + SECTOR_BYTES])

    def sync(self) -> None:
        """Write all dirty sectors to the disk."""
        self.size_on_disk = len(self.data)
        if len(self.dirty_sectors) == len(self.sectors_on_disk):
            self.sectors_on_disk.clear()
        else:
            for sector in self.dirty_sectors:
                del self.sectors_on_disk[sector]
        self.dirty_sectors.clear()

    def simulate_failed_sync(self, keep: CrashSurvivalPredicate) -> None:
        """Simulate a failed fsync: write only some dirty sectors, but mark all of them clean."""
        for sector in sorted(self.dirty_sectors):
            if keep():
                del self.sectors_on_disk[sector]
        self.dirty_sectors.clear()

    def evict_page_cache(self) -> None:
        """Replace clean cached sectors with their on-disk contents."""
        for sector in sorted(self.sectors_on_disk.keys() - self.dirty_sectors):
            at = sector * SECTOR_BYTES
            end = min(at + SECTOR_BYTES, len(self.data))
            if at < end:
                self.data[at:end] = self.sectors_on_disk[sector][: end - at].ljust(end - at, b"\0")
            del self.sectors_on_disk[sector]

    def crashed(self, keep: CrashSurvivalPredicate) -> _Inode:
        kept = bytearray(self.data)
        kept.extend(bytes(max(0, self.size_on_disk - len(kept))))
        size = len(self.data) if keep() else self.size_on_disk
        for sector, before in sorted(self.sectors_on_disk.items()):
            at = sector * SECTOR_BYTES
            if sector in self.dirty_sectors and keep():
                # The file size grows to cover every sector that survives.
                size = max(size, min(at + SECTOR_BYTES, len(self.data)))
            else:
                end = min(at + SECTOR_BYTES, len(kept))
                kept[at:end] = before[: end - at].ljust(end - at, b"\0")
        return _Inode(bytes(kept[:size]))


class _DirectoryChange(NamedTuple):
    """A directory change: an entry removed, created, or both (a rename)."""

    removed_name: str | None
    added_name: str | None
    node: _Inode | _Directory | None


class _Directory:
    """A directory's current entries, its last synced entries, and the ordered changes between them."""

    def __init__(self) -> None:
        self.names: dict[str, _Inode | _Directory] = {}
        self.synced_entries: dict[str, _Inode | _Directory] = {}
        self.unsynced_changes: list[_DirectoryChange] = []

    def record_change(
        self, removed_name: str | None, added_name: str | None, node: _Inode | _Directory | None
    ) -> None:
        self.unsynced_changes.append(_DirectoryChange(removed_name, added_name, node))
        _apply_directory_change(self.names, self.unsynced_changes[-1])

    def sync(self) -> None:
        self.synced_entries = dict(self.names)
        self.unsynced_changes.clear()

    def crashed(self, keep: CrashSurvivalPredicate) -> _Directory:
        names = dict(self.synced_entries)
        lost: set[str] = set()
        for change in self.unsynced_changes:
            touched = {name for name in (change.removed_name, change.added_name) if name is not None}
            if touched & lost or not keep():
                lost |= touched  # a change that depends on a lost change is lost too
            else:
                _apply_directory_change(names, change)
        survivor = _Directory()
        survivor.names = {name: node.crashed(keep) for name, node in names.items()}
        survivor.synced_entries = dict(survivor.names)
        return survivor


def _apply_directory_change(names: dict[str, _Inode | _Directory], change: _DirectoryChange) -> None:
    if change.removed_name is not None:
        del names[change.removed_name]
    if change.added_name is not None and change.node is not None:
        names[change.added_name] = change.node


@implementer(IFile)
class SimulatedFile:
    """An open file on a `SimulatedFiles` disk; it stays valid after a rename or unlink."""

    def __init__(self, files: SimulatedFiles, name: str, inode: _Inode) -> None:
        self.name = name
        self._file_system = files
        self._inode = inode

    def read(self, offset: int, length: int) -> bytes:
        """Read a range of bytes from the simulated file."""
        self._file_system.simulate_operation_start("read", self.name)
        return bytes(self._inode.data[offset : offset + length])

    def write(self, offset: int, data: bytes) -> None:
        """Write to the file.  If the disk fills up, write the bytes that fit and fail with ``ENOSPC``."""
        files, inode = self._file_system, self._inode
        files.simulate_operation_start("write", self.name)
        end = min(offset + len(data), len(inode.data) + files.free_bytes)
        if end > offset:
            inode.mark_range_dirty(min(offset, len(inode.data)), end)
            inode.data.extend(bytes(max(0, offset - len(inode.data))))
            inode.data[offset:end] = data[: end - offset]
        if end < offset + len(data):
            raise _make_os_error(errno.ENOSPC, self.name)

    def truncate(self, size: int) -> None:
        """Set the length of the simulated file."""
        files, inode = self._file_system, self._inode
        files.simulate_operation_start("truncate", self.name)
        if size - len(inode.data) > files.free_bytes:
            raise _make_os_error(errno.ENOSPC, self.name)
        inode.mark_range_dirty(min(size, len(inode.data)), max(size, len(inode.data)))
        del inode.data[size:]
        inode.data.extend(bytes(size - len(inode.data)))

    def size(self) -> int:
        """Return the file's length in bytes."""
        return len(self._inode.data)

    def sync(self) -> None:
        """Simulate fsync, so that the file's contents survive a power failure."""
        try:
            self._file_system.simulate_operation_start("sync", self.name)
        except OSError:
            self._inode.simulate_failed_sync(self._file_system.random_survival_predicate())
            raise
        self._inode.sync()

    def lock(self) -> None:
        """Lock the file exclusively, or raise `BlockingIOError` if another handle holds the lock."""
        if self._inode.locking_file_handle not in (None, self):
            raise BlockingIOError(errno.EWOULDBLOCK, os.strerror(errno.EWOULDBLOCK), self.name)
        self._inode.locking_file_handle = self

    def close(self) -> None:
        """Close the file handle and release its lock, if any."""
        if self._inode.locking_file_handle is self:
            self._inode.locking_file_handle = None


@implementer(IFiles)
class SimulatedFiles:
    """
    A simulated disk.

    Args:
        random: Source of randomness for which unsynced data survives a crash.
        capacity_bytes: Maximum total size of all files; ``None`` for no limit.

    Attributes:
        capacity_bytes: May be changed at any time.
        before_operation_hooks: Called with each operation's name and path; a hook may raise to fail
            it.  The names are read, write, truncate, sync, create, open, make_directory, rename, remove,
            remove_directory and sync_directory.
        latency_function: Returns the latency for an operation name and path; latency is 0 if unset.
        total_latency_seconds: The sum so far.  Calls never block; simulated threads and clocks read
            this counter to account for the delay.
    """

    def __init__(self, random: Random, capacity_bytes: int | None = None) -> None:
        self._random = random
        self._root_directory = _Directory()
        self.capacity_bytes = capacity_bytes
        self.before_operation_hooks: list[Callable[[str, str], None]] = []
        self.latency_function: Callable[[str, str], float] | None = None
        self.total_latency_seconds = 0.0

    # Faults.

    def crashed(self, chance: float | None = None, random: Random | None = None) -> SimulatedFiles:
        """
        Return a new disk with the state after a crash now.  This disk is unchanged.

        Args:
            chance: Probability that each unsynced sector or directory change survives.  Random by default,
                with a bias towards 0 and 1.
            random: Decides what survives, and serves the new disk.  By default, this disk's own source.
        """
        survivor = SimulatedFiles(random or self._random, self.capacity_bytes)
        survivor._root_directory = self._root_directory.crashed(survivor.random_survival_predicate(chance))
        return survivor

    def mount(self, other: SimulatedFiles) -> None:
        """Hide this disk's content behind that of another.  Open files keep what they have opened."""
        self._root_directory = other._root_directory

    def random_survival_predicate(self, chance: float | None = None) -> CrashSurvivalPredicate:
        """Return a function that randomly decides whether an unsynced change survives; see `crashed`."""
        random = self._random
        if chance is None:
            chance = random.choice((0.0, 1.0, random.random(), random.random()))
        return lambda: random.random() < chance

    def evict_page_cache(self) -> None:
        """Simulate page cache eviction: reload every clean sector from the disk."""
        for inode in _walk_inodes(self._root_directory):
            inode.evict_page_cache()

    def release_all_locks(self) -> None:
        """Release all file locks, as when the process is killed but the machine stays up."""
        for inode in _walk_inodes(self._root_directory):
            inode.locking_file_handle = None

    def fail_writes_after(self, count: int, error: int = errno.EIO) -> None:
        """Allow ``count`` more modifying operations, then fail all later ones; reads still succeed."""
        remaining = [count]

        def fail_after_allowed_writes(what: str, path: str) -> None:
            if what not in ("read", "open"):
                if not remaining[0]:
                    raise _make_os_error(error, path)
                remaining[0] -= 1

        self.before_operation_hooks.append(fail_after_allowed_writes)

    @property
    def used_bytes(self) -> int:
        """Total size of all files."""
        return _directory_used_bytes(self._root_directory)

    @property
    def free_bytes(self) -> int:
        """Free space left on the disk."""
        if self.capacity_bytes is None:
            return 1 << 62
        return max(0, self.capacity_bytes - self.used_bytes)

    def simulate_operation_start(self, what: str, path: str) -> None:
        """
        Run the ``before_operation_hooks`` for an operation and add its latency to ``total_latency_seconds``.

        Raises:
            OSError: A hook injected a failure.
        """
        for hook in self.before_operation_hooks:
            hook(what, path)
        if self.latency_function is not None:
            self.total_latency_seconds += self.latency_function(what, path)

    # The file system.

    def open(self, path: str, create: bool = False) -> SimulatedFile:
        """Open a file on the simulated disk."""
        self.simulate_operation_start("create" if create else "open", path)
        directory, name = self._find_parent_directory(path)
        node = directory.names.get(name)
        if create:
            if node is not None:
                raise _make_os_error(errno.EEXIST, path)
            node = _Inode()
            directory.record_change(None, name, node)
        if node is None:
            raise _make_os_error(errno.ENOENT, path)
        if isinstance(node, _Directory):
            raise _make_os_error(errno.EISDIR, path)
        return SimulatedFile(self, path, node)

    def exists(self, path: str) -> bool:
        """Return whether a path exists on the simulated disk."""
        return self._find_inode_or_directory(path) is not None

    def list(self, directory: str) -> list[str]:
        """Return the names in a simulated directory."""
        self.simulate_operation_start("read", directory)
        found = self._find_inode_or_directory(directory)
        if isinstance(found, _Inode):
            raise _make_os_error(errno.ENOTDIR, directory)
        return sorted(found.names) if found is not None else []

    def make_directory(self, path: str) -> None:
        """Create a directory on the simulated disk."""
        directory = self._root_directory
        for name in _path_components(path):
            node = directory.names.get(name)
            if node is None:
                self.simulate_operation_start("make_directory", path)
                node = _Directory()
                directory.record_change(None, name, node)
            if isinstance(node, _Inode):
                raise _make_os_error(errno.EEXIST, path)
            directory = node

    def rename(self, source: str, target: str) -> None:
        """Rename a path on the simulated disk."""
        self.simulate_operation_start("rename", target)
        directory, name = self._find_parent_directory(source)
        target_directory, target_name = self._find_parent_directory(target)
        if directory is not target_directory:
            raise _make_os_error(errno.EXDEV, target)
        if name not in directory.names:
            raise _make_os_error(errno.ENOENT, source)
        directory.record_change(name, target_name, directory.names[name])

    def remove(self, path: str) -> None:
        """Delete a file from the simulated disk."""
        self.simulate_operation_start("remove", path)
        found = self._find_inode_or_directory(path)
        if isinstance(found, _Directory):
            raise _make_os_error(errno.EISDIR, path)
        if found is not None:
            directory, name = self._find_parent_directory(path)
            directory.record_change(name, None, None)

    def remove_directory(self, path: str) -> None:
        """Delete a directory from the simulated disk."""
        self.simulate_operation_start("remove_directory", path)
        found = self._find_inode_or_directory(path)
        if isinstance(found, _Inode):
            raise _make_os_error(errno.ENOTDIR, path)
        if found is not None:
            _remove_directory_contents(found)
            directory, name = self._find_parent_directory(path)
            directory.record_change(name, None, None)

    def sync_directory(self, path: str) -> None:
        """Simulate fsync of a directory, so that its entries survive a power failure."""
        self.simulate_operation_start("sync_directory", path)
        found = self._find_inode_or_directory(path)
        if not isinstance(found, _Directory):
            raise _make_os_error(errno.ENOENT if found is None else errno.ENOTDIR, path)
        found.sync()

    def free_space(self, directory: str) -> int:
        """Return `free_bytes`, which all directories share."""
        return self.free_bytes

    def _find_inode_or_directory(self, path: str) -> _Inode | _Directory | None:
        node: _Inode | _Directory | None = self._root_directory
        for name in _path_components(path):
            if not isinstance(node, _Directory):
                return None
            node = node.names.get(name)
        return node

    def _find_parent_directory(self, path: str) -> tuple[_Directory, str]:
        *_, name = _path_components(path)
        parent = self._find_inode_or_directory(os.path.dirname(os.path.normpath(path)))
        if not isinstance(parent, _Directory):
            raise _make_os_error(errno.ENOENT, path)
        return parent, name


def _path_components(path: str) -> list[str]:
    return [part for part in os.path.normpath(path).split("/") if part not in ("", ".")]


def _remove_directory_contents(directory: _Directory) -> None:
    for name, node in list(directory.names.items()):
        if isinstance(node, _Directory):
            _remove_directory_contents(node)
        directory.record_change(name, None, None)


def _walk_inodes(directory: _Directory) -> Iterator[_Inode]:
    """Yield all files under a directory, recursively."""
    for node in directory.names.values():
        if isinstance(node, _Directory):
            yield from _walk_inodes(node)
        else:
            yield node


def _directory_used_bytes(directory: _Directory) -> int:
    return sum(len(inode.data) for inode in _walk_inodes(directory))


def _make_os_error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)
