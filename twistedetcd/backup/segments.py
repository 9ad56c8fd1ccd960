"""The encoding of archived log entries.  It is columnar, so that most per-entry work runs in C."""

from __future__ import annotations

import json
import struct
import sys
from collections.abc import Sequence
from itertools import accumulate, count, pairwise
from typing import NamedTuple

from twistedetcd.apply import request as kinds
from twistedetcd.raft.types import Entry
from twistedetcd.util.checksum import crc32c

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

MAGIC = b"twistedetcd-archive "
FORMAT_VERSION = b"1"
_LOGIN_TAG = kinds.FIELD_TAG_BY_KIND[kinds.AUTHENTICATE]


class Segment(NamedTuple):
    """One or more consecutive log entries that a member has applied."""

    entries: Sequence[Entry]
    times_ms: Sequence[int]
    """For each entry, the Unix time at which the member learned that it was committed."""
    revision: int
    """The store's revision after the last entry."""
    lease_ttl_min_seconds: int
    """The only setting of the member that affects the replayed state."""
    previous: str = ""
    """The name of the segment archived before this one, which tells a lost file from a gap."""


def encode_segment(segment: Segment) -> bytes:
    """Return a segment's file content.  Logins become empty entries, because they hold live tokens."""
    entries, size = segment.entries, len(segment.entries)
    payloads = [
        b"" if _LOGIN_TAG in entry.data and _is_login_entry(entry) else entry.data for entry in entries
    ]
    header = {
        "first": entries[0].index,
        "count": size,
        "revision": segment.revision,
        "lease_ttl_min_seconds": segment.lease_ttl_min_seconds,
        "previous": segment.previous,
    }
    columns = [
        struct.pack(f"<{size}q", *segment.times_ms),
        struct.pack(f"<{size}Q", *[entry.term for entry in entries]),
        bytes([entry.type for entry in entries]),
        struct.pack(f"<{size}I", *map(len, payloads)),
    ]
    body = zstd.compress(b"".join(columns + payloads), level=1)
    content = b"\n".join([MAGIC + FORMAT_VERSION, json.dumps(header).encode(), body])
    return content + crc32c(content).to_bytes(4, "little")


def _is_login_entry(entry: Entry) -> bool:
    return not entry.type and kinds.decode(entry.data).kind == kinds.AUTHENTICATE


def decode_segment(content: bytes) -> Segment:
    """Parse a segment file, or raise `ValueError` with a reason that reads well after the file's name."""
    if not content.startswith(MAGIC) or crc32c(content[:-4]).to_bytes(4, "little") != content[-4:]:
        raise ValueError("is damaged: its checksum does not match")
    if not content.startswith(MAGIC + FORMAT_VERSION + b"\n"):
        raise ValueError("has a newer format: upgrade twistedetcdutl")
    try:
        _, line, compressed = content[:-4].split(b"\n", 2)
        header, body = json.loads(line), zstd.decompress(compressed)
        size = header["count"]
        layout = struct.Struct(f"<{size}q{size}Q{size}B{size}I")
        values = layout.unpack_from(body)
        times, terms, types, lengths = (values[at : at + size] for at in range(0, len(values), size))
        payloads = (body[start:end] for start, end in pairwise(accumulate(lengths, initial=layout.size)))
        entries = list(map(Entry, terms, count(header["first"]), payloads, types))
        return Segment(
            entries, times, header["revision"], header["lease_ttl_min_seconds"], header["previous"]
        )
    except (ValueError, KeyError, TypeError, struct.error, zstd.ZstdError) as error:
        raise ValueError(f"is damaged: {error!r}") from error
