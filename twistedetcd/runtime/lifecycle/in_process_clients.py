"""The in-process clients of one run, which outlast a reopening of its member."""

from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred, DeferredList

from twistedetcd.api.channel import UNAVAILABLE_METHODS, InProcessChannel
from twistedetcd.client.client import EtcdClient
from twistedetcd.errors import StoppedError
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.runtime.lifecycle.member_host import MemberHost, OpenMember
from twistedetcd.server.member import EtcdServer


class InProcessClients:
    """
    Creates in-process clients, and connects them to whichever member may serve them.

    Args:
        get_member: Returns the member, if one is open.
    """

    def __init__(self, host: MemberHost, get_member: Callable[[], OpenMember | None]) -> None:
        self._host = host
        self._get_member = get_member
        self._clients: list[EtcdClient] = []
        self._shared_clients_by_user: dict[str, EtcdClient] = {}
        self._is_in_outage = False
        self._may_hold_calls = True
        """Whether a start is running that will release the calls that wait for it."""
        self._fatal_error: BaseException | None = None

    def shared_client(self, user: str) -> EtcdClient:
        """
        Return the same client of a user each time, until it is closed.

        Raises:
            StoppedError: The member is not running.
        """
        client = self._shared_clients_by_user.get(user)
        # After a failure, the closed client stays, because its calls report the cause.
        if client is None or (client._is_closing and self._fatal_error is None):
            if not self._has_member:
                raise StoppedError(
                    "the member is not running; start the service and wait for its ready Deferred"
                )
            client = self._shared_clients_by_user[user] = self.create(user)
            self.connect(client)
        return client

    @property
    def _has_member(self) -> bool:
        return self._get_member() is not None or self._is_in_outage

    def create(self, user: str) -> EtcdClient:
        """Return a new client to pass to `connect`.  Only this method may be called in any thread."""
        reactor = self._host.reactor
        return EtcdClient(InProcessChannel(UNAVAILABLE_METHODS, reactor, user), reactor)

    def connect(self, client: EtcdClient) -> None:
        """Connect a new client to the member, or close it if the member is not running."""
        opened, channel = self._get_member(), client.channel
        assert isinstance(channel, InProcessChannel), "see create"
        if opened is not None and not self._is_in_outage and not opened.assembly.member.rival_wait_reason():
            channel.attach(*_in_process_target(opened))
            if opened.assembly.member.must_hold_clients:
                if self._may_hold_calls:
                    channel.hold()
                else:
                    channel.detach()
        if self._fatal_error is not None or not self._has_member:
            channel.close(self._fatal_error)
        self._clients = [*(one for one in self._clients if not one.channel.closed), client]

    def begin_outage(self) -> None:
        """Note that the member has failed and will reopen.  New clients stay open, but are not connected."""
        self._is_in_outage = True

    def end_outage(self) -> None:
        """Note that no member will reopen."""
        self._is_in_outage = False

    def attach(self, opened: OpenMember) -> None:
        """Connect all clients to a member that has started."""
        self._is_in_outage = self._may_hold_calls = False
        for channel in self._channels():
            channel.attach(*_in_process_target(opened))

    def detach(self) -> None:
        """Disconnect all clients, which they see as an outage."""
        for channel in self._channels():
            channel.detach()

    def hold_calls(self) -> None:
        """Delay the calls of the present clients until the end of the start."""
        if self._may_hold_calls:
            for channel in self._channels():
                channel.hold()

    def stop_holding_calls(self) -> None:
        """Fail the calls that wait for the end of a start, and any later ones that would."""
        self._may_hold_calls = False
        for channel in self._channels():
            if channel.is_holding:
                channel.detach()

    def fail(self, error: BaseException) -> None:
        """Close all clients, and those that are opened later, with the cause of the member's failure."""
        self._fatal_error = error
        # Closing a channel runs the application's callbacks.  One may open a client, which drops these.
        clients = self._clients
        for channel in self._channels():
            channel.close(error)
        for client in clients:
            client.close()

    def close(self) -> Deferred[Any]:
        """Close all clients, releasing leases that other clients may be waiting for."""
        clients, self._clients = self._clients, []
        self._shared_clients_by_user = {}
        return DeferredList([client.close() for client in clients])

    def _channels(self) -> list[InProcessChannel]:
        channels = (client.channel for client in self._clients)
        return [channel for channel in channels if isinstance(channel, InProcessChannel)]


def _in_process_target(opened: OpenMember) -> tuple[Mapping[bytes, Method], EtcdServer | None]:
    """Return the methods for an in-process channel, and the member if it may use the fast paths."""
    assembly = opened.assembly
    return assembly.methods, None if assembly.has_interceptors else assembly.member
