"""An open member on the real machine, with its client ports."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, maybeDeferred

from twistedetcd.runtime.assembly.member import MemberAssembly
from twistedetcd.runtime.lifecycle.clientports import ClientPorts
from twistedetcd.util.logger import Logger

_log = Logger()


@dataclass(frozen=True, slots=True, eq=False)
class LocalMember:
    """A `twistedetcd.runtime.lifecycle.member_host.OpenMember` on the real machine."""

    assembly: MemberAssembly
    client_ports: ClientPorts
    """The client and metrics listeners."""
    port_reservations: Sequence[socket.socket]
    """The sockets that hold the allocated ports."""
    endpoints: Sequence[str]
    """The application's additional Twisted endpoints."""

    async def listen_for_clients(self) -> None:
        self.client_ports.listen(self.port_reservations)
        await self.client_ports.listen_on_endpoints(self.endpoints)

    def close_client_ports(self) -> object:
        return self.client_ports.disownServiceParent()

    def end_grace_period(self) -> None:
        self.client_ports.end_grace_period()

    def disconnect(self) -> Deferred[Any]:
        """
        Close the peer connections, and the client ports unless the application serves there.

        A standalone member closes them by exiting, but the process of a failed embedded member continues.
        With open connections, clients would keep calling that member.  Its peers would also count it as
        healthy, and so allow the removal of another member that the quorum needs.
        """
        member = self.assembly.member
        if not member.has_failed:
            member.abort()  # Only the start has failed, for example on a client port that is taken.
        closings = [maybeDeferred(member.clustering.stop)]
        if not self.client_ports.serves_application:
            closings.append(maybeDeferred(self.client_ports.close_after_failure))
        for closing in closings:
            closing.addErrback(lambda failure: _log.failure("failed to disconnect the member", failure))
        return DeferredList(closings)
