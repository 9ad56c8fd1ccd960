"""
Checks that a peer's certificate matches its source address, as etcd does.

The address must be among the subject alternative names, or match a listed DNS name by reverse or forward
lookup.  A certificate that lists no hosts matches any address.
"""

import json
import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredSemaphore, maybeDeferred

from twistedetcd.protocols.tls.certificates import (
    LOGGED_NAME_LENGTH_MAX,
    hostname_mismatch_message,
    parse_ip,
    subject_alt_names,
)
from twistedetcd.protocols.tls.deviations import find_syntax_deviation, has_strict_extensions
from twistedetcd.protocols.tls.fields import Certificate
from twistedetcd.util.daemon_thread import run_in_daemon_thread

LOOKUP_THREADS_MAX = 10
"""Further lookups wait, so that connections cannot start unlimited threads while name servers are silent."""


class Resolver(Protocol):
    """A host resolver; both methods raise `OSError` if the lookup fails."""

    def reverse_lookup(self, address: str) -> Awaitable[Sequence[str]]:
        """Resolve an IP address to hostnames."""

    def forward_lookup(self, name: str) -> Awaitable[Sequence[str]]:
        """Resolve a hostname to IP addresses."""


class SystemResolver:
    """Runs the system resolver, which honours ``/etc/hosts``, in daemon threads."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._thread_slots = DeferredSemaphore(LOOKUP_THREADS_MAX)

    def reverse_lookup(self, address: str) -> Awaitable[Sequence[str]]:
        return self._look_up_in_thread(_blocking_reverse_lookup, address)

    def forward_lookup(self, name: str) -> Awaitable[Sequence[str]]:
        return self._look_up_in_thread(_blocking_forward_lookup, name)

    def _look_up_in_thread(self, look_up: Callable[[str], list[str]], host: str) -> Awaitable[Sequence[str]]:
        def start(_: object) -> Deferred[Sequence[str]]:
            # Cancelling this does not reach the lookup, whose thread keeps its slot until it ends.
            result: Deferred[Sequence[str]] = Deferred()
            lookup = maybeDeferred(run_in_daemon_thread, self._reactor, lambda: look_up(host))
            lookup.chainDeferred(result).addCallback(lambda _: self._thread_slots.release())
            return result

        return self._thread_slots.acquire().addCallback(start)


def _blocking_reverse_lookup(address: str) -> list[str]:
    name, others, _ = socket.gethostbyaddr(address)
    return [name, *others]


def _blocking_forward_lookup(name: str) -> list[str]:
    return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]


async def find_address_mismatch(certificate: Certificate, host: str, names: Resolver) -> str:
    """
    Return etcd's error message if a certificate does not match an address, or else an empty string.

    Args:
        certificate: The peer's certificate.
        host: The peer's IP address.
        names: The resolver, used if the certificate lists DNS names but not the address.
    """
    try:
        listed, addresses = subject_alt_names(certificate)
    except ValueError as error:
        return f"tls: failed to parse certificate from the other side: {error}"
    if not has_strict_extensions(certificate) and (deviation := find_syntax_deviation(certificate)):
        return f"tls: failed to parse certificate from the other side: {deviation}"
    address = _parse_normalized_ip(host)
    if address in addresses or not (listed or addresses):
        return ""
    if not listed:
        return hostname_mismatch_message(certificate, str(address))
    wanted = [name.lower() for name in listed]
    failure = ""
    try:
        found = [name.lower().removesuffix(".") for name in await names.reverse_lookup(str(address))]
        if any(_matches_dns_wildcard(pattern, name) for pattern in wanted for name in found):
            return ""
    except OSError as error:
        failure = f" ({error})"
    for name in wanted:
        if name.startswith("*."):
            continue
        try:
            if address in map(_parse_normalized_ip, await names.forward_lookup(name)):
                return ""
        except (OSError, UnicodeError) as error:  # UnicodeError: an invalid hostname
            failure = f" ({error})"
    quoted_names = " ".join(map(json.dumps, listed))
    return (
        f'tls: "{address}" does not match any of DNSNames [{quoted_names[:LOGGED_NAME_LENGTH_MAX]}]{failure}'
    )


def _matches_dns_wildcard(pattern: str, name: str) -> bool:
    """Return whether a name matches a pattern, in which ``*`` matches one or more labels."""
    return name.endswith(pattern[1:]) if pattern.startswith("*.") else name == pattern


def _parse_normalized_ip(host: str) -> IPv4Address | IPv6Address:
    """Parse an address, dropping its zone and unwrapping an IPv4-mapped IPv6 address."""
    return parse_ip(host.partition("%")[0])
