"""
The parts of the fast path for a read or write of one TLS record, which most small messages are.

Twisted cannot know how many records a chunk of input holds.  It reads until OpenSSL raises, and then asks for
output until OpenSSL raises again.  If OpenSSL holds no earlier input and the chunk is exactly one record, one
read gets all the data.  Whatever is unusual, including every error, is still handled by Twisted.
"""

import sys

from OpenSSL import SSL

from twistedetcd.protocols.tls.reading import BatchReadingConnection

HEADER_BYTES = 5
"""A record begins with its type, a version of two bytes, and its body's length in two (RFC 8446, 5.1)."""
PLAINTEXT_BYTES_MAX = 1 << 14
"""The most data that one record holds."""


class RecordBoundaries:
    """
    Follows the record headers in a connection's input.

    A chunk does not show whether it begins with a header: encrypted bytes can look like one.

    Attributes:
        is_at_boundary: Whether the input so far ends with a complete record.
    """

    def __init__(self) -> None:
        self.is_at_boundary = True
        self._missing_body_bytes = 0
        self._partial_header = b""

    def advance(self, data: bytes) -> None:
        """Skip the next chunk of input.  One that is exactly one record, at a boundary, may be left out."""
        data = self._partial_header + data
        offset, size = self._missing_body_bytes, len(data)
        while offset + HEADER_BYTES <= size:
            if data[offset] & 0x80:  # OpenSSL 3 accepts a hello with SSL 2's header: stop following.
                offset = sys.maxsize
            else:
                offset += HEADER_BYTES + (data[offset + 3] << 8 | data[offset + 4])
        self._partial_header = data[offset:]
        self._missing_body_bytes = offset - size if offset > size else 0
        self.is_at_boundary = offset == size


class OneRecordConnection(BatchReadingConnection):
    """
    A TLS connection with a read and a write that leave their errors to Twisted's next call.

    Repeating the failed call would not do: OpenSSL reports the cause of a fatal error only once.
    """

    def __init__(self, context: SSL.Context) -> None:
        super().__init__(context)
        self._send_errors: list[SSL.Error] = []
        """What made `try_send` fail; at most one."""

    def decrypt_record(self, record: bytes) -> bytes:
        """
        Return the data of one complete record.  If it has none, call ``recv`` next.

        All earlier input must be complete records, and ``recv`` must have raised ``WantReadError`` for it.
        """
        SSL.Connection.bio_write(self, record)
        try:
            return SSL.Connection.recv(self, PLAINTEXT_BYTES_MAX)
        except SSL.Error as error:
            self._next_errors.append(error.with_traceback(None))  # The traceback would refer to ``self``.
            return b""

    def try_send(self, data: bytes) -> int:
        """Encrypt one record, and return how many bytes it took.  Pass any others to `send` next."""
        try:
            return SSL.Connection.send(self, data)
        except SSL.Error as error:
            self._send_errors.append(error.with_traceback(None))
            return 0

    def send(self, buf: bytes | bytearray | memoryview, flags: int = 0) -> int:
        """Encrypt one record, or raise the error of `try_send`."""
        if self._send_errors:
            raise self._send_errors.pop()
        return super().send(buf, flags)
