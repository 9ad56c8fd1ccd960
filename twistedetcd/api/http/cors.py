"""CORS rules, and the ``Host`` allowlist that prevents DNS rebinding (CVE-2018-5702)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

ANY_ORIGIN = "*"
_CORS_ALLOWED_METHODS = b"POST, GET, OPTIONS, PUT, DELETE"
_ALLOWED_HEADERS = b"accept, content-type, authorization"


class OriginPolicy:
    """The allowed CORS origins (``scheme://host:port``) and non-TLS hostnames. `ANY_ORIGIN` allows all."""

    def __init__(self, origins: Iterable[str] = (ANY_ORIGIN,), hosts: Iterable[str] = (ANY_ORIGIN,)) -> None:
        self._allowed_origins = frozenset(origin.encode() for origin in origins)
        self._allowed_hosts = frozenset(host.lower().encode() for host in hosts)

    def headers(self, origin: bytes | None) -> Mapping[bytes, bytes]:
        """Return the CORS headers for an origin; empty if it is not allowed."""
        allowed = (
            ANY_ORIGIN.encode()
            if ANY_ORIGIN.encode() in self._allowed_origins
            else origin
            if origin in self._allowed_origins
            else None
        )
        if allowed is None:
            return {}
        return {
            b"Access-Control-Allow-Methods": _CORS_ALLOWED_METHODS,
            b"Access-Control-Allow-Origin": allowed,
            b"Access-Control-Allow-Headers": _ALLOWED_HEADERS,
        }

    def allows_host(self, host: bytes | None) -> bool:
        """Return whether the hostname in a ``Host`` header is on the allowlist, ignoring the port."""
        if ANY_ORIGIN.encode() in self._allowed_hosts:
            return True
        name = (host or b"").lower()
        if name[:1] == b"[":
            return name.partition(b"]")[0][1:] in self._allowed_hosts
        return name.rpartition(b":")[0] in self._allowed_hosts or name in self._allowed_hosts
