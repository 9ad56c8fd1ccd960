"""The SHA-256 digest at the end of a snapshot file."""

import os
from hashlib import sha256

from twistedetcd.errors import MemberError

SHA256_TRAILER_BYTES = 32
"""The size of the SHA-256 appended to a snapshot, whose length is otherwise a multiple of 512."""
_READ_CHUNK_BYTES = 1 << 20
_SECTOR_BYTES = 512


def has_sha256_trailer(path: str) -> bool:
    """Return whether a database file ends with a SHA-256 digest, judging by its size."""
    return os.path.getsize(path) % _SECTOR_BYTES == SHA256_TRAILER_BYTES


def ends_with_whole_page(path: str) -> bool:
    """Return whether a file has the size of a bare database, such as a copy of a member's ``db``."""
    return not os.path.getsize(path) % _SECTOR_BYTES


def verify_sha256_trailer(path: str) -> None:
    """
    Check the SHA-256 at the end of a snapshot.

    Raises:
        MemberError: The digest is missing or does not match.
        OSError: Disk I/O failed.
    """
    size = os.path.getsize(path)
    if not has_sha256_trailer(path):
        from twistedetcd.cli.utl.stores import open_store_read_only  # It imports Twisted.

        with open_store_read_only(path):  # raises a more specific error for a corrupt file
            raise MemberError("snapshot missing hash but --skip-hash-check=false")
    digest = sha256()
    with open(path, "rb") as file:
        remaining_bytes = size - SHA256_TRAILER_BYTES
        while remaining_bytes:
            chunk = file.read(min(_READ_CHUNK_BYTES, remaining_bytes))
            if not chunk:
                raise MemberError(
                    f"{path} became shorter while it was read; retry when no process is writing to it"
                )
            digest.update(chunk)
            remaining_bytes -= len(chunk)
        expected = file.read(SHA256_TRAILER_BYTES)
    if digest.digest() != expected:
        raise MemberError(
            f"expected sha256 {_format_as_go_byte_slice(expected)}, "
            f"got {_format_as_go_byte_slice(digest.digest())}: {path} was changed"
        )


def _format_as_go_byte_slice(data: bytes) -> str:
    return f"[{' '.join(map(str, data))}]"
