"""CRC-32C, which etcd uses for WAL records, snapshot files and store hashes."""

import warnings
from importlib.util import find_spec

__all__ = ["IS_COMPILED", "SLOW_CHECKSUM_ADVICE", "crc32c", "crc32c_of"]

SLOW_CHECKSUM_ADVICE = (
    "large writes and snapshots are slow, because google-crc32c has no compiled extension here; "
    "run `pip install crc32c`, and restart"
)


def _has_google_extension() -> bool:
    """Without its wheel, as on musl, google-crc32c is about a hundred times slower."""
    # Its warning of a slow checksum is wrong if crc32c is used instead.
    warnings.filterwarnings("ignore", "As the c extension couldn't be", RuntimeWarning, "google_crc32c$")
    from google_crc32c import implementation

    return bool(implementation == "c")


_HAS_GOOGLE_EXTENSION = _has_google_extension()
IS_COMPILED = _HAS_GOOGLE_EXTENSION or find_spec("crc32c") is not None

if not IS_COMPILED:
    warnings.warn(SLOW_CHECKSUM_ADVICE, RuntimeWarning, stacklevel=1)  # The offline commands have no log.

if _HAS_GOOGLE_EXTENSION or not IS_COMPILED:
    from google_crc32c import extend
    from google_crc32c import value as crc32c_of  # no Python frame, for use with `map`

    def crc32c(data: bytes, value: int = 0) -> int:
        """Return the checksum of ``data``, continuing from the checksum ``value`` of the preceding bytes."""
        checksum: int = extend(value, data)
        return checksum

else:
    from crc32c import crc32c

    crc32c_of = crc32c
