"""The addresses of the client's endpoints."""

from collections.abc import Iterable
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

    def uses_tls(self, by_default: bool) -> bool:
        """Return whether connections to this endpoint use TLS; ``by_default`` applies if it has no scheme."""
        return self.scheme in ("https", "unixs") if self.scheme else by_default

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}" if self.scheme in UNIX_SCHEMES else self.authority


UNIX_SCHEMES = ("unix", "unixs")


def parse_endpoint(text: str) -> EndpointAddress:
    """
    Parse an endpoint of the form ``HOST:PORT``, ``http://HOST:PORT`` or ``https://HOST:PORT``.

    Raises:
        ValueError: The endpoint is malformed.
    """
    _reject_user_and_password(text)
    if ";" in text:
        raise ValueError(f"invalid endpoint {text!r}: separate endpoints with commas, not semicolons")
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
    return _parse_unix_endpoint(text) or parse_endpoint(text)


def _parse_unix_endpoint(text: str) -> EndpointAddress | None:
    scheme, _, path = text.strip().partition("://")
    return EndpointAddress(scheme, path, 0) if path and scheme in UNIX_SCHEMES else None


def parse_endpoints(endpoints: str | Iterable[str]) -> list[EndpointAddress]:
    """
    Parse TCP or Unix endpoints, given as a list or separated by commas.

    Raises:
        ValueError: An endpoint is malformed.
    """
    texts = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
    reject_credentials(texts)
    return [parse_tcp_or_unix_endpoint(text) for text in texts]


def reject_credentials(endpoints: Iterable[str]) -> None:
    """
    Raise `ValueError` if an endpoint contains ``user:password@``.

    Call this before any other error can quote an endpoint: a comma may have split the password in two.
    """
    for text in endpoints:
        if _parse_unix_endpoint(text) is None:  # The path of a socket may contain "@".
            _reject_user_and_password(text)


def _reject_user_and_password(text: str) -> None:
    if "@" in text:  # The text is not quoted, because it holds a password.
        raise ValueError(
            "an endpoint cannot contain a user or password: give HOST:PORT, and log in with "
            "user= and password=, or with --user on the command line"
        )
