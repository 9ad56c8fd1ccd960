"""Validation and comparison of peer URLs."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address

from twistedetcd.config.kinds import normalize_url, parse_url
from twistedetcd.conventions.peer_urls import is_valid_etcd_peer_url
from twistedetcd.errors import MemberBadURLsError, RequestTooLargeError

PEER_URLS_CHARACTERS_MAX = 8 * 1024
"""For all URLs of a member together.  They are parsed without yielding, and even before authorization."""


def parse_peer_urls(raw_urls: Sequence[str]) -> tuple[str, ...]:
    """
    Validate a member's peer URLs and return them trimmed and sorted.

    Raises:
        MemberBadURLsError: The list is empty, or a URL is not a ``scheme://host:port`` that etcd can parse.
        RequestTooLargeError: The URLs exceed `PEER_URLS_CHARACTERS_MAX`.
    """
    # The count comes first, because even adding up a million lengths takes too long.
    if len(raw_urls) > PEER_URLS_CHARACTERS_MAX or sum(map(len, raw_urls)) > PEER_URLS_CHARACTERS_MAX:
        raise RequestTooLargeError
    try:
        urls = tuple(sorted(normalize_url(url.strip()) for url in raw_urls))
    except ValueError:
        urls = ()
    # Normalizing removes tabs and line breaks from the middle of a URL, which would hide a mistake.
    if (
        not urls
        or not all(map(is_valid_etcd_peer_url, urls))
        or any(set(url.strip()) & set("\t\r\n") for url in raw_urls)
    ):
        raise MemberBadURLsError
    return urls


def are_equivalent_urls(left: Iterable[str], right: Iterable[str]) -> bool:
    """
    Return whether two lists of URLs are equivalent, ignoring order.

    IPv6 notation, hostname case and a trailing dot are normalized.  Unlike etcd, this does no DNS
    resolution, so two names for the same host differ.
    """
    return sorted(map(_normalize_url, left)) == sorted(map(_normalize_url, right))


@lru_cache(maxsize=256)  # A self-managing member compares its seeds with the members every second.
def _normalize_url(url: str) -> tuple[str, ...]:
    """Return a URL's normalized form for comparison; Unix socket and invalid URLs compare literally."""
    try:
        split = parse_url(url)
    except ValueError:
        return (url,)
    if split.scheme not in ("http", "https"):
        return (url,)
    host = (split.hostname or "").removesuffix(".")
    with suppress(ValueError):  # a hostname, not an IP address
        host = str(ip_address(host))
    return (split.scheme, host, str(split.port))
