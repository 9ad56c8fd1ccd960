"""Reads the TLS records that arrived together as one piece, as a read of a plain socket would."""

from OpenSSL import SSL


class BatchReadingConnection(SSL.Connection):
    """
    A TLS connection on memory buffers whose ``recv`` does not stop at the end of a record.

    A client such as kube-apiserver sends each request in a record of its own.  Read singly, the first looks
    like a sequential client's and gets its own fsync, for which the others then wait.
    """

    def __init__(self, context: SSL.Context) -> None:
        super().__init__(context, None)
        self._next_errors: list[SSL.Error] = []
        """What ended the last ``recv`` after it had read some data; at most one."""

    def bio_write(self, buf: bytes | bytearray | memoryview) -> int:
        """Pass on bytes from the socket, if there are any."""
        if self._next_errors and isinstance(self._next_errors[0], SSL.WantReadError):
            self._next_errors.clear()
        return super().bio_write(buf) if buf else 0

    def bio_read(self, bufsiz: int) -> bytes:
        """
        Return all bytes for the socket, even if they exceed ``bufsiz``.

        Twisted reads 32 KiB once and then waits for the peer, which would wait for the rest of a handshake.
        """
        data = piece = super().bio_read(bufsiz)
        while len(piece) == bufsiz:
            try:
                piece = super().bio_read(bufsiz)
            except SSL.WantReadError:
                break
            data += piece
        return data

    def recv(self, bufsiz: int, flags: int | None = None) -> bytes:
        """Return up to ``bufsiz`` bytes.  An error that follows some data is raised by the next call."""
        if self._next_errors:
            raise self._next_errors.pop()
        data = super().recv(bufsiz, flags)
        try:
            while len(data) < bufsiz and not flags:  # A peek would return the same bytes again.
                data += super().recv(bufsiz - len(data))
        except SSL.Error as error:
            self._next_errors.append(error.with_traceback(None))  # The traceback would refer to ``self``.
        return data
