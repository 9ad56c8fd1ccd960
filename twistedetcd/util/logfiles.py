"""Log files with size-based rotation, configured by ``--log-rotation-config-json``."""

import gzip
import json
import os
import re
import shutil
import stat
import time
from contextlib import suppress
from typing import NamedTuple

from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger

_ROTATION_TIMESTAMP_FORMAT = "%Y-%m-%dT%H-%M-%S"
_SECONDS_PER_DAY = 86_400.0
MEGABYTE = 1 << 20
_log = Logger()


class RotationSettings(NamedTuple):
    """Log rotation and retention settings, with etcd's field names."""

    maxsize: int = 100
    """The size in megabytes at which the log file is rotated; 0 means the default."""
    maxage: int = 0
    """Days to keep rotated files; 0 means no limit."""
    maxbackups: int = 0
    """Number of rotated files to keep; 0 means no limit."""
    localtime: bool = False
    """Whether rotated files are named with local time instead of UTC."""
    compress: bool = False

    @property
    def file_bytes_max(self) -> int:
        """The size at which the log file is rotated."""
        return (self.maxsize or RotationSettings().maxsize) * MEGABYTE


def parse_rotation_settings(text: str) -> RotationSettings:
    """
    Parse the value of ``--log-rotation-config-json``.

    Raises:
        ValueError: The text is not a JSON object with valid rotation settings.
    """
    fields = json.loads(text)
    if not isinstance(fields, dict):
        raise ValueError("log rotation settings must be a JSON object")
    settings = {}
    for name, value in fields.items():
        default = RotationSettings._field_defaults.get(name.lower())
        if default is None:
            raise ValueError(f"unknown field {name!r}; valid fields: {', '.join(RotationSettings._fields)}")
        if type(value) is not type(default) or value < 0:
            raise ValueError(f"{name} must be {'true or false' if default is False else 'a number'}")
        settings[name.lower()] = value
    return RotationSettings(**settings)


def _copy_permissions(descriptor: int, previous_stat: os.stat_result) -> None:
    """Copy the previous log file's owner and mode to a new file."""
    with suppress(PermissionError):  # only root may change the owner
        os.fchown(descriptor, previous_stat.st_uid, previous_stat.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(previous_stat.st_mode))


def _compress(path: str) -> None:
    """Replace a file with a compressed copy, or leave only the original."""
    descriptor = os.open(f"{path}.gz", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        with open(descriptor, "wb") as raw, open(path, "rb") as file, gzip.open(raw, "wb") as compressed:
            _copy_permissions(descriptor, os.fstat(file.fileno()))
            shutil.copyfileobj(file, compressed)
    except OSError:
        os.remove(f"{path}.gz")
        raise
    os.remove(path)


class LogFile:
    """
    An append-only log file with optional rotation.

    A failed rotation loses no line.  The file stays open until the next one is, and each write tries again.
    Whatever could not be compressed or removed is left to the next rotation.

    Args:
        path: The file's path.  Rotated files get a timestamp before the extension.
        rotation: The rotation settings; ``None`` disables rotation.

    Raises:
        OSError: The file cannot be opened.
    """

    def __init__(self, path: str, rotation: RotationSettings | None = None) -> None:
        self._path = path
        self._rotation_settings = rotation
        self._is_rotation_failing = False
        self._open_file()

    def _open_file(self) -> None:
        mode = 0o666 if self._rotation_settings is None else 0o600  # etcd's modes, before the umask
        descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, mode)
        self._file = open(descriptor, "w", encoding="utf-8", errors="backslashreplace")  # noqa: SIM115
        self._file_size_bytes = os.fstat(descriptor).st_size

    def write(self, text: str) -> int:
        """Append text, rotating the file first if it would exceed its size limit."""
        rotation = self._rotation_settings
        if (
            rotation is not None
            and self._file_size_bytes
            and self._file_size_bytes + len(text) > rotation.file_bytes_max
        ):
            try:
                self._rotate(rotation)
                self._is_rotation_failing = False
            except OSError as error:
                if not self._is_rotation_failing:
                    self._is_rotation_failing = True  # first, because the warning is written here too
                    log_event(_log.warn, "log rotation failed; retrying", path=self._path, error=str(error))
        self._file_size_bytes += len(text)
        return self._file.write(text)

    def flush(self) -> None:
        """Flush buffered log output to the operating system."""
        self._file.flush()

    def close(self) -> None:
        self._file.close()

    def _rotate(self, rotation: RotationSettings) -> None:
        previous, previous_stat = self._file, os.fstat(self._file.fileno())
        now = time.time()
        stem, suffix = os.path.splitext(self._path)
        stamp = time.strftime(
            _ROTATION_TIMESTAMP_FORMAT, time.localtime(now) if rotation.localtime else time.gmtime(now)
        )
        old = f"{stem}-{stamp}.{int(now * 1000) % 1000:03}{suffix}"
        with suppress(FileNotFoundError):  # It was deleted, or an earlier attempt has renamed it.
            os.replace(self._path, old)
        self._open_file()
        with previous:
            _copy_permissions(self._file.fileno(), previous_stat)
        for path in self._find_expired_log_files(rotation, now):  # first, because compressing needs space
            os.remove(path)
        if rotation.compress:
            for path in self._find_rotated_log_files():
                if not path.endswith(f"{suffix}.gz"):
                    _compress(path)

    def _find_rotated_log_files(self) -> list[str]:
        """Return the paths of the rotated files, oldest first."""
        directory = os.path.dirname(self._path) or "."
        stem, suffix = os.path.splitext(os.path.basename(self._path))
        name = re.compile(re.escape(stem) + r"-\d{4}-\d\d-\d\dT[\d.-]+" + re.escape(suffix) + r"(\.gz)?")
        found = sorted(filename for filename in os.listdir(directory) if name.fullmatch(filename))
        return [os.path.join(directory, filename) for filename in found]

    def _find_expired_log_files(self, rotation: RotationSettings, now: float) -> list[str]:
        """Return the rotated files that exceed ``maxbackups`` or ``maxage``."""
        paths = self._find_rotated_log_files()
        expired = paths[: -rotation.maxbackups] if rotation.maxbackups else []
        if rotation.maxage:
            oldest = now - rotation.maxage * _SECONDS_PER_DAY
            expired += [path for path in paths if path not in expired and os.path.getmtime(path) < oldest]
        return expired
