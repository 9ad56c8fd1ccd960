"""
Tells a damaged Berkeley DB environment from a failure of the system.

Berkeley DB takes a zeroed page for one that was never written, so it passes the page checksum.  A search then
loops forever, or misses records.  It also reports damage, a full disk and I/O errors alike, as a panic.
"""

import errno
import os
import shutil
import struct
from contextlib import suppress
from functools import partial
from operator import mul

from twistedetcd.backends.berkeleydb_file import PAGE_BYTES, PAGE_HEADER_BYTES, PageType

with suppress(ImportError):  # The backend's factory reports that the package is missing.
    from berkeleydb import db

FILE_BYTES_MIN = 2 * PAGE_BYTES
"""A file gets its name only once it has a header and a root page."""
_LAST_PAGE_NUMBER = struct.Struct("=32xI")
_ZERO_HEADER = bytes(PAGE_HEADER_BYTES)
_PAGE_TYPE_OFFSET = 25
_META_FLAGS_OFFSET = 26  # The lowest bit says that pages have checksums.
_CHECKSUM = struct.Struct("=I")
_CHECKSUM_OFFSET = 28
_META_CHECKSUM_OFFSET = 492
_META_BYTES = 512  # The checksum of a meta page covers only so much of it.
_SCAN_BYTES = 256 * PAGE_BYTES
_LOW_DISK_BYTES = 32 << 20  # two transaction log files
_SYSTEM_ERRORS = (
    *(errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EROFS, errno.ESTALE),
    *(errno.EACCES, errno.EPERM, errno.ENOMEM, errno.EMFILE, errno.ENFILE),
)
_LOG_MISMATCH_MESSAGE_IDS = ("BDB2506", "BDB2509")  # The file refers to records that the log does not have.


def has_lost_pages(path: str) -> bool:
    """Return whether a recovered file needs a page that is zeroed or cut off.  Reads the whole file."""
    # A gap alone proves nothing, because that page may be unused.  The slow verification decides.
    return _has_gaps(path) and _fails_verification(path)


def is_system_error(error: Exception) -> bool:
    """Return whether an error comes from the disk, from permissions or from a lack of resources."""
    # A panic hides the number of a system error, so its text is searched.
    return any(os.strerror(number) in str(error) for number in _SYSTEM_ERRORS)


def is_caused_by_damage(error: Exception, path: str) -> bool:
    """Return whether damaged files explain an error.  The environment must not have been written to yet."""
    text = str(error)
    if not isinstance(error, db.DBError) or _is_about_version(error, path) or is_system_error(error):
        return False
    if any(message_id in text for message_id in _LOG_MISMATCH_MESSAGE_IDS):
        return True
    try:
        # A recovery that ran out of space leaves a file that fails verification, until it is repeated.
        if isinstance(error, db.DBRunRecoveryError) and shutil.disk_usage(path).free < _LOW_DISK_BYTES:
            return False
        _read_transaction_log(os.path.dirname(path))
        return _fails_verification(path)
    except OSError:
        return False  # An unreadable file proves nothing; the caller reports the first error.


def _read_transaction_log(home: str) -> None:
    """Raise `OSError` if a log file is unreadable, which stops a recovery halfway, as a full disk does."""
    for name in os.listdir(home):
        if name.startswith("log."):
            with open(os.path.join(home, name), "rb") as file:
                while file.read(_SCAN_BYTES):
                    pass


def _is_about_version(error: Exception, path: str) -> bool:
    """Return whether an error says that the files are of another version, which is no damage."""
    return "version" in str(error).replace(path, "").lower()  # The path may contain that word too.


def _has_gaps(path: str) -> bool:
    """Return whether a page is zeroed, or the file is shorter than its header says."""
    has_zeroed_page = False
    with open(path, "rb") as file:
        [last_page] = _LAST_PAGE_NUMBER.unpack_from(file.read(PAGE_BYTES).ljust(PAGE_BYTES, b"\0"))
        file.seek(0)
        while data := file.read(_SCAN_BYTES):
            has_zeroed_page |= any(
                data.startswith(_ZERO_HEADER, at) for at in range(0, len(data), PAGE_BYTES)
            )
        return has_zeroed_page or file.tell() < (last_page + 1) * PAGE_BYTES


def _has_wrong_checksum(path: str) -> bool:
    """Check each page's checksum: its bytes as the digits of a number in base 33, modulo 2**32."""
    weights = [pow(33, exponent, 1 << 32) for exponent in range(PAGE_BYTES)]
    with open(path, "rb") as file:
        header = file.read(PAGE_BYTES)
        has_checksums = len(header) == PAGE_BYTES and header[_META_FLAGS_OFFSET] & 1
        if not has_checksums:
            return False
        file.seek(0)
        for page in iter(partial(file.read, PAGE_BYTES), b""):
            if len(page) < PAGE_BYTES:
                return True
            is_meta = page[_PAGE_TYPE_OFFSET] == PageType.META
            size, at = (_META_BYTES, _META_CHECKSUM_OFFSET) if is_meta else (PAGE_BYTES, _CHECKSUM_OFFSET)
            [stored] = _CHECKSUM.unpack_from(page, at)
            covered = page[:at] + bytes(_CHECKSUM.size) + page[at + _CHECKSUM.size : size]  # itself as zeros
            if sum(map(mul, reversed(covered), weights, strict=False)) % (1 << 32) != stored:
                return True
    return False


def _fails_verification(path: str) -> bool:
    """Return whether verifying the file finds damage.  A system error or another version does not count."""
    if _has_wrong_checksum(path):  # Berkeley DB's verification can loop forever on such a page.
        return True
    try:
        db.DB().verify(os.path.abspath(path))
    except db.DBError as error:
        return error.args[0] not in _SYSTEM_ERRORS and not _is_about_version(error, path)
    return False
