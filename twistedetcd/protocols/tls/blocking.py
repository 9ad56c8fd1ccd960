"""TLS on a blocking socket, so that the command-line tools verify certificates by one set of rules."""

from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPS_PORT, HTTPConnection, HTTPResponse
from io import BytesIO
from socket import socket
from urllib.parse import urlsplit
from urllib.request import HTTPSHandler, Request

from OpenSSL import SSL

from twistedetcd.protocols.tls.contexts import ClientTLS, TLSFileError
from twistedetcd.protocols.tls.verification import VerifyingConnection, describe_error

_READ_BYTES = 65536


class BlockingTLSSocket:
    """
    The part of a socket that `http.client` needs for one request.  The methods raise `OSError`.

    Args:
        plain: A connected socket, whose timeout applies.
        connection: A new client-side connection.
    """

    def __init__(self, plain: socket, connection: VerifyingConnection) -> None:
        self._plain, self._connection = plain, connection
        connection.set_connect_state()

    def handshake(self) -> None:
        self._run(self._connection.do_handshake)

    def sendall(self, data: bytes) -> None:
        """Send data after the handshake."""
        self._run(lambda: self._connection.sendall(data))

    def makefile(self, mode: str) -> BytesIO:
        """Return all that the server sends until it closes the connection, as `urllib` asks it to."""
        received = bytearray()
        with suppress(_ClosedError):  # `http.client` notices if the response is incomplete
            while True:
                received += self._run(lambda: self._connection.recv(_READ_BYTES))
        return BytesIO(received)

    def close(self) -> None:
        self._plain.close()

    def _run[ResultT](self, operation: Callable[[], ResultT]) -> ResultT:
        while True:
            try:
                with suppress(SSL.WantReadError):
                    return operation()
            except SSL.ZeroReturnError:
                break
            except SSL.Error as error:
                raise OSError(self._connection.refusal_reason or describe_error(error)) from error
            finally:
                with suppress(SSL.WantReadError):  # there is nothing to send
                    self._plain.sendall(self._connection.bio_read(_READ_BYTES))
            if not (data := self._plain.recv(_READ_BYTES)):
                break
            self._connection.bio_write(data)
        raise _ClosedError("the server closed the connection")


class _ClosedError(ConnectionError):
    """The server has closed the connection."""


class VerifyingHTTPSHandler(HTTPSHandler):
    """Makes `urllib` use a `ClientTLS` instead of `ssl`, which refuses certificates that etcd accepts."""

    def __init__(self, tls: ClientTLS) -> None:
        super().__init__()
        self._tls = tls

    def https_open(self, req: Request) -> HTTPResponse:
        try:
            connection = self._tls.new_connection(urlsplit(req.full_url).hostname or "")
        except TLSFileError as error:
            raise OSError(str(error)) from error

        class Connection(HTTPConnection):
            default_port = HTTPS_PORT

            def connect(self) -> None:
                super().connect()
                self.sock = BlockingTLSSocket(self.sock, connection)
                self.sock.handshake()

        return self.do_open(Connection, req)
