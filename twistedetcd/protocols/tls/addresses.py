"""
Whether a certificate is for the address that its owner dials from, as etcd asks of its members.

That an address is listed is enough. Otherwise it must belong to one of the listed DNS names: they are
compared with the names that the address has, and looked up themselves. A certificate that lists nothing may
come from anywhere.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Protocol

from cryptography import x509
from twisted.internet.threads import deferToThreadPool

from twistedetcd.protocols.tls.certificates import NAME_MAX, hosts_of, mismatch


class Names(Protocol):
    """Looks up hosts; either method raises `OSError` if it cannot tell."""

    def names_of(self, address: str) -> Awaitable[Sequence[str]]:
        """Return the names that an address has."""

    def addresses_of(self, name: str) -> Awaitable[Sequence[str]]:
        """Return the addresses that a name has."""


class SystemNames:
    """
    Asks what the system asks, ``/etc/hosts`` and name servers above all, in threads.

    Args:
        reactor: Has the threads.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor

    def names_of(self, address: str) -> Awaitable[Sequence[str]]:
        """See `Names`."""
        return self._in_thread(_names_of, address)

    def addresses_of(self, name: str) -> Awaitable[Sequence[str]]:
        """See `Names`."""
        return self._in_thread(_addresses_of, name)

    def _in_thread(self, look_up: Callable[[str], list[str]], host: str) -> Awaitable[Sequence[str]]:
        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), look_up, host)


def _names_of(address: str) -> list[str]:
    name, others, _ = socket.gethostbyaddr(address)
    return [name, *others]


def _addresses_of(name: str) -> list[str]:
    return [str(found[4][0]) for found in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]


async def address_problem(certificate: x509.Certificate, host: str, names: Names) -> str:
    """
    Say, in etcd's words, why a certificate is not for an address.

    Args:
        certificate: The other side's.
        host: The IP address that it dialed from.
        names: Looks up hosts, if the certificate lists DNS names and not the address.

    Returns:
        The reason; empty if there is none.
    """
    try:
        listed, addresses = hosts_of(certificate)
    except ValueError as error:
        return f"tls: failed to parse certificate from the other side: {error}"
    address = _plain(host)
    if address in addresses or not (listed or addresses):
        return ""
    if not listed:
        return mismatch(certificate, str(address))
    wanted = [name.lower() for name in listed]
    failure = ""
    try:
        found = [name.lower().removesuffix(".") for name in await names.names_of(str(address))]
        if any(_covers(pattern, name) for pattern in wanted for name in found):
            return ""
    except OSError as error:
        failure = f" ({error})"
    for name in wanted:
        if name.startswith("*."):
            continue
        try:
            if address in map(_plain, await names.addresses_of(name)):
                return ""
        except (OSError, UnicodeError) as error:  # the latter for what can be no name
            failure = f" ({error})"
    shown = " ".join(map(json.dumps, listed))
    return f'tls: "{address}" does not match any of DNSNames [{shown[:NAME_MAX]}]{failure}'


def _covers(pattern: str, name: str) -> bool:
    """Whether a name is the listed one; a star stands for one label or more here."""
    return name.endswith(pattern[1:]) if pattern.startswith("*.") else name == pattern


def _plain(host: str) -> IPv4Address | IPv6Address:
    """An address without its zone, and one of IPv4 as such also where a socket of IPv6 has accepted it."""
    address = ip_address(host.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address
