"""
Simulates a power failure by replaying the system calls of a process.

`strace` records every write and fsync.  Each 512-byte sector written since a file's last fsync may be lost.
File lengths and writes with ``O_DSYNC`` always survive.  So do the names of the files that opening a backend
creates, because its caller syncs those.  A later file may be lost until its directory is synced.

As on Linux, a failed fsync loses the unsynced writes: a later fsync succeeds without them.
"""

import os
import re
from collections import defaultdict
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

SECTOR = 512
INJECTED = "(INJECTED)"
"""Ends the line of a call that `strace` has made fail."""
SYNCS = ("fsync", "fdatasync")
WRITES = ("write", "pwrite64", "writev", "pwritev", "pwritev2", "ftruncate", "fallocate")
NAME_CHANGES = ("openat", "unlink", "rename")
READS = ("newfstatat", "getdents64", "read", "pread64")
CALLS = ",".join((*SYNCS, *WRITES, *NAME_CHANGES, "lseek"))
"""The calls that `Disk` needs."""
COMMAND = tuple(f"strace -f --seccomp-bpf -y -xx -s 100000000 -e trace={CALLS} -e signal=none".split())
_CALL = re.compile(r"(\d+ +)?(\w+)\((.*)\) += (-?\d+)")
_TEXT = re.compile(r'"((?:\\x[0-9a-f]{2})*)"')
_DESCRIPTOR = re.compile(r"^(\d+)<([^>]*)>")


class Write(NamedTuple):
    """Bytes that may not be on the disk yet."""

    offset: int
    data: bytes


class File:
    """
    A file's durable content and its unsynced writes.

    Args:
        sector: The number of bytes that the disk writes atomically.
    """

    def __init__(self, sector: int = SECTOR) -> None:
        self._sector = sector
        self.synced = bytearray()
        self.size = 0
        self.pending: list[Write] = []
        self.has_durable_name = True

    def write(self, write: Write, is_synced: bool) -> None:
        self.size = max(self.size, write.offset + len(write.data))
        if is_synced:
            _put(self.synced, write)
        else:
            self.pending.append(write)

    def sync(self) -> None:
        for write in self.pending:
            _put(self.synced, write)
        self.pending.clear()

    def resize(self, size: int) -> None:
        """Set the length, discarding truncated data permanently."""
        del self.synced[size:]
        self.pending = [Write(one.offset, one.data[: max(0, size - one.offset)]) for one in self.pending]
        self.size = size

    def after_power_loss(self, random: Random) -> bytes:
        """Return a random possible content after a power failure."""
        found = bytearray(self.synced)
        for offset, data in self.pending:
            at = 0
            while at < len(data):
                end = at + self._sector - (offset + at) % self._sector
                if random.random() < 0.5:
                    _put(found, Write(offset + at, data[at:end]))
                at = end
        found.extend(bytes(max(0, self.size - len(found))))
        return bytes(found[: self.size])


def _put(content: bytearray, write: Write) -> None:
    content.extend(bytes(max(0, write.offset - len(content))))
    content[write.offset : write.offset + len(write.data)] = write.data


def parse_call(line: str, directory: Path) -> tuple[str, bool]:
    """Return the name of the call in a line of `strace` output, and whether it concerns a directory."""
    found = _CALL.match(line)
    escaped = "".join(f"\\x{byte:02x}" for byte in bytes(directory))
    if found is None:
        return "", False
    name = found[2]
    # The path is the first or second argument, or follows a descriptor.  Written data may contain it too.
    arguments = found[3].split(", ", 2)[: 1 if name in WRITES else 2]
    return name, any(escaped in argument for argument in arguments)


class Disk:
    """
    The files under a directory, updated one system call at a time.  What it holds at first is durable.

    Args:
        directory: The directory's path.
        sector: As for `File`.

    Attributes:
        stdout_lines: The lines that the process has written to stdout.
    """

    def __init__(self, directory: str, sector: int = SECTOR) -> None:
        self._directory = directory
        self.files: dict[str, File] = defaultdict(partial(File, sector))
        for path in filter(Path.is_file, Path(directory).rglob("*")):
            self.files[str(path)].write(Write(0, path.read_bytes()), is_synced=True)
        self.stdout_lines: list[str] = []
        self._positions: dict[str, int] = {}
        self._synchronous: set[str] = set()

    def apply_trace_line(self, line: str) -> None:
        """Apply the next line of `strace` output."""
        found = _CALL.match(line)
        if found is None or (int(found[4]) < 0 and found[2] not in SYNCS):
            return
        call, arguments, result = found[2], found[3], int(found[4])
        texts = [bytes.fromhex(text.replace("\\x", "")) for text in _TEXT.findall(arguments)]
        if call in ("unlink", "rename"):
            paths = [text.decode() for text in texts]
            file = self.files.pop(paths[0], None)
            if call == "rename" and file is not None:
                self.files[paths[1]] = file
            return
        if call == "openat":
            self._opened(f"{result}", arguments, texts[0].decode())
            return
        annotated = _DESCRIPTOR.match(arguments)
        if annotated is None:
            return
        descriptor, path = annotated[1], _unescape_path(annotated[2])
        if call == "write" and descriptor == "1":
            self.stdout_lines += texts[0].decode().split()
        elif path in self.files:
            self._apply_file_call(call, descriptor, path, arguments, texts, result)
        elif call in SYNCS and result == 0:
            for name, file in self.files.items():
                file.has_durable_name |= os.path.dirname(name) == path

    def _opened(self, descriptor: str, arguments: str, path: str) -> None:
        self._positions[descriptor] = 0
        (self._synchronous.add if "SYNC" in arguments else self._synchronous.discard)(descriptor)
        if path.startswith(self._directory) and not os.path.isdir(path):
            is_new = path not in self.files
            file = self.files[path]
            if is_new and self.stdout_lines:
                file.has_durable_name = False
            if "O_TRUNC" in arguments:
                file.resize(0)

    def _apply_file_call(
        self, call: str, descriptor: str, path: str, arguments: str, texts: list[bytes], result: int
    ) -> None:
        file, numbers = self.files[path], [int(number) for number in re.findall(r", (-?\d+)\b", arguments)]
        if call == "lseek":
            self._positions[descriptor] = result
        elif call in SYNCS and result < 0:
            file.pending.clear()
        elif call in SYNCS:
            file.sync()
        elif call == "ftruncate":
            file.resize(numbers[-1])
        elif call == "fallocate":
            file.size = max(file.size, sum(numbers[-2:]))
        elif "write" in call:
            data = b"".join(texts)[:result]
            offset = self._positions.get(descriptor, 0) if call in ("write", "writev") else numbers[-1]
            if call in ("write", "writev"):
                self._positions[descriptor] = offset + result
            file.write(Write(offset, data), descriptor in self._synchronous)

    def write_crashed_copy(self, target: Path, random: Random) -> None:
        """Write a possible state after a power failure into another directory."""
        for path, file in self.files.items():
            destination = target / Path(path).relative_to(self._directory)
            destination.parent.mkdir(parents=True, exist_ok=True)
            if file.has_durable_name or random.random() < 0.5:
                destination.write_bytes(file.after_power_loss(random))


def _unescape_path(path: str) -> str:
    """Decode a path that `strace` may have escaped."""
    return bytes.fromhex(path.replace("\\x", "")).decode() if path.startswith("\\x") else path
