"""The client's use of TLS.  It is imported only for a secure connection, because OpenSSL loads slowly."""

from dataclasses import replace

from OpenSSL import SSL
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.python.failure import Failure

from twistedetcd.protocols.tls import ClientTLS, TLSOptions, describe_tls_failure
from twistedetcd.sockets.endpoints import TLSClientEndpoint


class TLSWrapper:
    """
    Adds TLS to a dialer's connections.

    Args:
        options: The TLS options, or ``None`` to trust the system's CAs and present no certificate.
        clock: Schedules buffered small writes.

    Raises:
        TLSFileError: A certificate or key file cannot be loaded.
    """

    def __init__(self, options: TLSOptions | None, clock: IReactorTime) -> None:
        given = options or TLSOptions()
        # Go etcd serves HTTP/1.1 to a client that does not ask for HTTP/2 by ALPN.
        self._contexts = ClientTLS(replace(given, protocols=given.protocols or (b"h2",)))
        if options is not None:
            self._contexts.load()
        self._clock = clock

    def wrap(self, plain: IStreamClientEndpoint, server_name: str) -> IStreamClientEndpoint:
        """Return an endpoint that connects through ``plain``, and verifies the server's name."""
        return TLSClientEndpoint(self._contexts.creator(server_name), plain, self._clock)


def describe_tls_error(reason: Failure) -> str:
    """Return why TLS ended a connection, or an empty string if it was lost for another reason."""
    return describe_tls_failure(reason) if reason.check(SSL.Error) else ""
