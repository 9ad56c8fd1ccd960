"""CRC-32C, which etcd uses for WAL records, snapshot files and store hashes."""

from __future__ import annotations

from platform import python_implementation

__all__ = ["crc32c", "crc32c_of"]

if python_implementation() != "PyPy":
    from google_crc32c import extend
    from google_crc32c import value as crc32c_of  # no Python frame, for use with `map`

    def crc32c(data: bytes, value: int = 0) -> int:
        """Return the checksum of ``data``, continuing from the checksum ``value`` of the preceding bytes."""
        checksum: int = extend(value, data)
        return checksum

else:
    # On PyPy, google-crc32c falls back to pure Python, which is about a hundred times slower.
    from crc32c import crc32c

    crc32c_of = crc32c
