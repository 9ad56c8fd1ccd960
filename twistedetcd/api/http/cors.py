"""
Which web pages may use the pages of a member: by their origin, and by the name that they call it.

A browser sends requests for any page that it shows.  The names keep out those that had their own host's name
point to a member (DNS rebinding, CVE-2018-5702).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

ANY = "*"
_METHODS = b"POST, GET, OPTIONS, PUT, DELETE"
_HEADERS = b"accept, content-type, authorization"


class OriginPolicy:
    """
    The rules.

    Args:
        origins: Those whose pages may read answers, as ``scheme://host:port``; `ANY` for all.
        hosts: The names that the member is called by without TLS; `ANY` for all.
    """

    def __init__(self, origins: Iterable[str] = (ANY,), hosts: Iterable[str] = (ANY,)) -> None:
        self._origins = frozenset(origin.encode() for origin in origins)
        self._hosts = frozenset(host.lower().encode() for host in hosts)

    def headers(self, origin: bytes | None) -> Mapping[bytes, bytes]:
        """The headers that let a browser show an answer to a page of some origin."""
        allowed = (
            ANY.encode() if ANY.encode() in self._origins else origin if origin in self._origins else None
        )
        if allowed is None:
            return {}
        return {
            b"Access-Control-Allow-Methods": _METHODS,
            b"Access-Control-Allow-Origin": allowed,
            b"Access-Control-Allow-Headers": _HEADERS,
        }

    def know(self, host: bytes | None) -> bool:
        """Whether a ``Host`` header has a name that is allowed, whatever the port."""
        if ANY.encode() in self._hosts:
            return True
        name = (host or b"").lower()
        if name[:1] == b"[":
            return name.partition(b"]")[0][1:] in self._hosts
        return name.rpartition(b":")[0] in self._hosts or name in self._hosts
