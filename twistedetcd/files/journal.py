"""A bounded file of fixed-size records for data that is useful but may be lost: it is never synced."""

from collections.abc import Iterator
from contextlib import closing

from twistedetcd.files.small import read_file
from twistedetcd.interfaces import IFiles
from twistedetcd.util.checksum import crc32c

_CHECKSUM_BYTES = 4


class RotatingRecordFile:
    """Keeps at least the last ``records_max`` records, in ``path`` and ``path.old``.  Its methods block."""

    def __init__(self, files: IFiles, path: str, record_bytes: int, records_max: int) -> None:
        self._files = files
        self._path, self._previous_file_path = path, f"{path}.old"
        self._record_slot_bytes = record_bytes + _CHECKSUM_BYTES
        self._records_max = records_max

    def read(self) -> Iterator[bytes]:
        """Yield the intact records, oldest first."""
        for path in (self._previous_file_path, self._path):
            data = read_file(self._files, path)
            for end in range(self._record_slot_bytes, len(data) + 1, self._record_slot_bytes):
                slot = data[end - self._record_slot_bytes : end]
                if _append_checksum(record := slot[:-_CHECKSUM_BYTES]) == slot:
                    yield record

    def append(self, record: bytes) -> None:
        """Add a record, overwriting a torn one at the end of the file."""
        with closing(self._files.open(self._path, create=not self._files.exists(self._path))) as file:
            count = file.size() // self._record_slot_bytes
            file.write(count * self._record_slot_bytes, _append_checksum(record))
        if count + 1 >= self._records_max:
            self._files.rename(self._path, self._previous_file_path)


def _append_checksum(record: bytes) -> bytes:
    return record + crc32c(record).to_bytes(_CHECKSUM_BYTES, "big")
