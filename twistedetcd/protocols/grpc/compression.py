"""Gzip compression and decompression of messages, with size limits."""

import zlib

from twistedetcd.errors import Code

GZIP_ENCODING = b"gzip"
COMPRESSIBLE_BYTES_MAX = 256 * 1024  # bounds compression time to a few milliseconds
COMPRESSIBLE_BYTES_MIN = 256  # smaller messages do not shrink
_COMPRESSION_LEVEL = 1
_GZIP_WBITS = 31  # gzip's header and trailer


class DecompressionError(Exception):
    """Decompression failed. `code` and the exception text become the call's status."""

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(text)
        self.code = code


def gzip_if_smaller(message: bytes) -> bytes | None:
    """Return the gzipped message, or ``None`` if compression is not worthwhile."""
    if not COMPRESSIBLE_BYTES_MIN <= len(message) <= COMPRESSIBLE_BYTES_MAX:
        return None
    packed = zlib.compress(message, _COMPRESSION_LEVEL, wbits=_GZIP_WBITS)
    return packed if len(packed) < len(message) else None


def gunzip(message: bytes, bytes_max: int) -> bytes:
    """
    Decompress a message, producing at most ``bytes_max + 1`` bytes.

    Raises:
        DecompressionError: The data is invalid, truncated, too large or has trailing bytes.
    """
    unzip = zlib.decompressobj(wbits=_GZIP_WBITS)
    try:
        plain = unzip.decompress(message, bytes_max + 1)  # The extra byte shows that the limit is exceeded.
    except zlib.error as error:
        raise DecompressionError(
            Code.INTERNAL, f"grpc: failed to decompress the received message: {error}"
        ) from error
    if len(plain) > bytes_max:
        raise DecompressionError(
            Code.RESOURCE_EXHAUSTED,
            f"grpc: received message after decompression larger than max {bytes_max}",
        )
    if not unzip.eof or unzip.unused_data:
        raise DecompressionError(
            Code.INTERNAL, "grpc: failed to decompress the received message: unexpected EOF"
        )
    return plain
