"""The page size of a new LMDB file, which is the machine's: 4 KiB on most, and 16 KiB on Apple silicon."""

from tempfile import TemporaryDirectory

import lmdb

with TemporaryDirectory() as _directory, lmdb.open(_directory) as _environment:
    LMDB_PAGE_BYTES: int = _environment.stat()["psize"]
