"""The peer URLs that etcd can parse. An etcd member panics at any other, and again at every restart."""

import re
from ipaddress import IPv6Address

# Go allows a comma too, but etcd splits its lists of peer URLs at commas. In a host, it accepts escapes only
# for the percent sign and for bytes outside ASCII.
_HOSTNAME_PATTERN = r"""(?:[-\w.~!$&'()*+;=<>"]|[^\0-\x7f]|%25|%[89a-f][0-9a-f])*"""
_USERINFO_PATTERN = r"(?:(?:[-\w.~!$&'()*+;=:@]|%[0-9a-f]{2})*@)?"
_HOSTNAME_OR_IPV6_PATTERN = rf"(?:\[(?P<ipv6>[0-9a-f:.]+)(?:%25[-\w.~]+)?\]|{_HOSTNAME_PATTERN})"
_PATH_PATTERN = r"(?:/(?:[^\0-\x1f\x7f%?#,]|%[0-9a-f]{2})*)?"
_PEER_URL_PATTERNS = [
    re.compile(form, re.ASCII | re.IGNORECASE)
    for form in (
        rf"https?://{_USERINFO_PATTERN}{_HOSTNAME_OR_IPV6_PATTERN}:\d+",
        rf"unixs?://{_USERINFO_PATTERN}{_HOSTNAME_OR_IPV6_PATTERN}(?::\d*)?{_PATH_PATTERN}",
    )
]


def is_valid_etcd_peer_url(url: str) -> bool:
    """Return whether etcd accepts a peer URL. Useless forms, such as an empty port, are rejected."""
    match = next(filter(None, (form.fullmatch(url) for form in _PEER_URL_PATTERNS)), None)
    if match is None:
        return False
    try:
        IPv6Address(match["ipv6"] or "::")
    except ValueError:
        return False
    return True
