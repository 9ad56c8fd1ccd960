"""
DNS queries with failover between name servers, by the rules of Go's resolver.

`twisted.names.client.Resolver` tries the next server only after a timeout, and repeats a truncated query on
a different server.  It is therefore given one server and one attempt at a time.
"""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import TimeoutError
from twisted.internet.error import CannotListenError, ConnectError, DNSLookupError
from twisted.internet.protocol import Factory
from twisted.names import dns
from twisted.names.client import Resolver
from twisted.names.error import DNSNameError

from twistedetcd.sockets.resolver import ip_address_endpoint

_RESPONSE_CODE_NAMES = {
    dns.EFORMAT: "FORMERR",
    dns.ESERVER: "SERVFAIL",
    dns.ENOTIMP: "NOTIMP",
    dns.EREFUSED: "REFUSED",
}


def describe_unusable_response(response: dns.Message) -> str:
    """Return why the next server must be asked, or an empty string if the response is final."""
    if response.rCode == dns.ENAME:
        return ""
    if response.rCode != dns.OK:
        return f"responded with {_RESPONSE_CODE_NAMES.get(response.rCode, response.rCode)}"
    if response.trunc:  # a partial list of members would bootstrap a different cluster
        return "truncated its response over TCP"
    if not (response.answers or response.auth or response.recAv):
        return "is neither authoritative nor recursive"
    return ""


class NameServers:
    """
    The name servers of resolv.conf.

    Args:
        reactor: Opens the sockets.
        addresses: The IP address and port of each server, in order of preference.
    """

    def __init__(self, reactor: Any, addresses: Sequence[tuple[str, int]]) -> None:
        self._reactor = reactor
        self._addresses = addresses

    async def query(self, query: dns.Query, timeouts_seconds: Sequence[int]) -> Any:
        """
        Ask each server in turn, once for each timeout, and return the first usable response's three sections.

        Raises:
            DNSNameError: A server responded that the name does not exist.
            DNSLookupError: All servers failed.  The message has the reason for each.
        """
        problems: dict[str, str] = {}
        for seconds in timeouts_seconds:
            for host, port in self._addresses:
                try:
                    response = await self._exchange(host, port, query, seconds)
                except TimeoutError:
                    problems[host] = "timed out"
                except (ConnectError, CannotListenError, OSError) as error:
                    problems[host] = f"is unreachable ({str(error).rstrip('.')})"
                else:
                    if problem := describe_unusable_response(response):
                        problems[host] = problem
                    elif response.rCode == dns.ENAME:
                        raise DNSNameError(response)
                    else:
                        return response.answers, response.authority, response.additional
        raise DNSLookupError(", ".join(f"name server {host} {problem}" for host, problem in problems.items()))

    async def _exchange(self, host: str, port: int, query: dns.Query, seconds: int) -> Any:
        """Query one server over UDP, and again over TCP if the response was truncated."""
        resolver = Resolver(servers=[(host, port)], reactor=self._reactor)
        response = await resolver.queryUDP([query], [seconds])
        if not response.trunc:
            return response
        # `Resolver.queryTCP` would take 30 s to time out a connection attempt, and never disconnect.
        factory = Factory.forProtocol(lambda: dns.DNSProtocol(resolver, self._reactor))
        factory.noisy = False
        protocol: Any = await ip_address_endpoint(self._reactor, host, port, seconds).connect(factory)
        try:
            return await protocol.query([query], seconds)
        finally:
            protocol.transport.loseConnection()
