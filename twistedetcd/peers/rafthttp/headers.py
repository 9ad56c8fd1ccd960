"""The HTTP headers with which members identify themselves, and their validation."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import quote

from twistedetcd.conventions.peer_urls import is_valid_etcd_peer_url
from twistedetcd.interfaces import DirectoryIdentities

CLUSTER_ID_HEADER = "x-etcd-cluster-id"
SENDER_HEADER = "x-server-from"
RECIPIENT_HEADER = "x-raft-to"
VERSION_HEADER = "x-server-version"
MIN_VERSION_HEADER = "x-min-cluster-version"
PEER_URLS_HEADER = "x-peerurls"
PROTOCOLS_HEADER = "x-twistedetcd-protocols"
"""The peer protocols that a twistedetcd member speaks.  etcd neither sends nor reads this header."""
_DIRECTORY_HEADERS = ("x-twistedetcd-from-directory", "x-twistedetcd-to-directory")
"""The fields of `DirectoryIdentities`, in a twistedetcd member's requests."""
ORIGIN_HEADER = "x-twistedetcd-origin"
"""The origin of a twistedetcd member's history, in its requests."""
_NATIVE_PROTOCOL_NAME = "tcp"
_OLDEST_SUPPORTED_VERSION = "3.5.0"
"""Older etcd panics at the entry that publishes a member. It refuses requests that state this minimum."""

Headers = Mapping[str, str]
"""Header values by lowercase name."""


class RequestRejectedError(Exception):
    """A request is rejected with an HTTP status; the message is the response body."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class AdvertisedMemberInfo(NamedTuple):
    """The version, peer URLs and protocol support that a member reports to its peers in HTTP headers."""

    version: str
    urls: Sequence[str]
    speaks_native: bool = False

    def headers(self, cluster: int, member: int) -> Headers:
        """Return the headers of this member's requests and responses."""
        # etcd parses the URLs of a sender that it does not know yet, and panics if that fails.
        urls = filter(is_valid_etcd_peer_url, (quote(url, safe=":/,[]%@") for url in self.urls))
        return {
            CLUSTER_ID_HEADER: f"{cluster:x}",
            SENDER_HEADER: f"{member:x}",
            VERSION_HEADER: self.version,
            MIN_VERSION_HEADER: _OLDEST_SUPPORTED_VERSION,
            PEER_URLS_HEADER: ",".join(urls),
            PROTOCOLS_HEADER: f"rafthttp {_NATIVE_PROTOCOL_NAME}" if self.speaks_native else "rafthttp",
        }


class CurrentVersionHeaders(Mapping[str, str]):
    """A member's headers, with the version that it has when they are read."""

    def __init__(self, headers: Headers, get_version: Callable[[], str]) -> None:
        self._headers = headers
        self._get_version = get_version

    def __getitem__(self, name: str) -> str:
        return self._get_version() if name == VERSION_HEADER else self._headers[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._headers)

    def __len__(self) -> int:
        return len(self._headers)


def encode_directory_headers(identities: DirectoryIdentities, origin: str = "") -> Headers:
    """Return the headers that present data directory identities and an origin."""
    headers = zip((*_DIRECTORY_HEADERS, ORIGIN_HEADER), (*identities, origin), strict=True)
    return {name: value for name, value in headers if value}


def decode_directory_headers(headers: Headers) -> DirectoryIdentities:
    """Return the data directory identities that a request presents."""
    return DirectoryIdentities(*(headers.get(name, "") for name in _DIRECTORY_HEADERS))


def speaks_native(headers: Headers) -> bool:
    """Return whether a peer's HTTP headers advertise support for twistedetcd's native peer protocol."""
    return _NATIVE_PROTOCOL_NAME in headers.get(PROTOCOLS_HEADER, "").split()


def is_from(headers: Headers, cluster: int, member: int) -> bool:
    """Return whether HTTP headers were sent by this member of this cluster."""
    return (headers.get(CLUSTER_ID_HEADER), headers.get(SENDER_HEADER)) == (f"{cluster:x}", f"{member:x}")


def is_version_supported(remote_headers: Headers) -> bool:
    """Return whether a peer's HTTP headers state a version that can share a cluster with this member."""
    try:
        return _parse_major_minor_version(remote_headers, VERSION_HEADER) >= _parse_major_minor_version(
            {VERSION_HEADER: _OLDEST_SUPPORTED_VERSION}, VERSION_HEADER
        )
    except RequestRejectedError:
        return False


def check_peer_compatible(remote_headers: Headers, local_headers: Headers) -> None:
    """Raise `RequestRejectedError`, in etcd's wording, for an unsupported version or another cluster."""
    if _parse_major_minor_version(remote_headers, VERSION_HEADER) < _parse_major_minor_version(
        local_headers, MIN_VERSION_HEADER
    ) or (
        _parse_major_minor_version(local_headers, VERSION_HEADER)
        < _parse_major_minor_version(remote_headers, MIN_VERSION_HEADER)
    ):
        raise RequestRejectedError(412, "incompatible version")
    if remote_headers.get(CLUSTER_ID_HEADER) != local_headers[CLUSTER_ID_HEADER]:
        raise RequestRejectedError(412, "cluster ID mismatch")


def parse_member_id(text: str) -> int:
    """Parse a member ID; raise `RequestRejectedError` if it is invalid."""
    if not re.fullmatch("[0-9a-fA-F]{1,16}", text) or not int(text, 16):
        raise RequestRejectedError(404, "invalid sender ID")
    return int(text, 16)


def _parse_major_minor_version(headers: Headers, name: str) -> tuple[int, int]:
    match = re.match(r"([0-9]{1,9})\.([0-9]{1,9})\.", headers.get(name, "2.0.0"))
    if match is None:
        raise RequestRejectedError(412, "incompatible version")
    return int(match[1]), int(match[2])
