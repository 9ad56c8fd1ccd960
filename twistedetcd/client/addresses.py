"""The addresses of the client's endpoints."""

from typing import NamedTuple


class EndpointAddress(NamedTuple):
    """
    A parsed endpoint address.

    Attributes:
        scheme: ``http``, ``https``, ``unix`` or ``unixs``.  If empty, the TLS options decide on TLS.
        host: The hostname or IP address, or the path of a Unix socket.
        port: The TCP port; 0 for a Unix socket.
    """

    scheme: str
    host: str
    port: int

    @property
    def authority(self) -> str:
        """The value of the HTTP/2 ``:authority`` header for this endpoint."""
        if self.scheme in UNIX_SCHEMES:
            return "localhost"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}" if self.scheme in UNIX_SCHEMES else self.authority


UNIX_SCHEMES = ("unix", "unixs")


def parse_endpoint(text: str) -> EndpointAddress:
    """
    Parse an endpoint of the form ``HOST:PORT``, ``http://HOST:PORT`` or ``https://HOST:PORT``.

    Raises:
        ValueError: The endpoint is malformed.
    """
    scheme, _, address = text.strip().rpartition("://")
    host, _, port = address.removesuffix("/").rpartition(":")
    if (
        scheme not in ("", "http", "https")
        or not host.strip("[]")
        or not (port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) <= 65535)
    ):
        raise ValueError(f"invalid endpoint {text!r}: expected HOST:PORT")
    return EndpointAddress(scheme, host.removeprefix("[").removesuffix("]"), int(port))


def parse_tcp_or_unix_endpoint(text: str) -> EndpointAddress:
    """
    Parse a TCP endpoint like `parse_endpoint`, or a Unix socket: ``unix://PATH`` or ``unixs://PATH`` (TLS).

    Raises:
        ValueError: The endpoint is malformed.
    """
    scheme, separator, path = text.strip().partition("://")
    if separator and path and scheme in UNIX_SCHEMES:
        return EndpointAddress(scheme, path, 0)
    return parse_endpoint(text)
