"""
Tracking of the entry kinds that each member's release can apply, for rolling upgrades.

All releases report the same etcd version, so members ask each other for their capabilities. The first release
rejects that peer RPC, which identifies it too. The rules for an entry kind that is newer than that release:

1. It is not proposed while a member is known to be too old for it.
2. Otherwise a quorum is enough, as in etcd: an old member that returns stops at the entry with an error.
3. The exception is an entry that an old member would misapply silently. That is also blocked by a member that
   has run but never replied. A member that never started blocks nothing.

To add a kind, list it in `twistedetcd.apply.request.SUPPORTED_KINDS` and await `Capabilities.check` before
each proposal. A new meaning for an existing kind needs its own capability name.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import Code, EtcdError, NotCapableError
from twistedetcd.server.messaging.peer_rpcs import CAPABILITIES_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

CAPABILITY_POLL_SECONDS = 2.0
"""Interval at which members of an unknown or older release are asked again."""
RECONNECTION_POLL_SECONDS = 0.1
"""Interval at which a check asks a disconnected member again, for as long as one RPC may take."""
ETCD_CAPABILITY = "etcd"
"""The capabilities response that the peer transport substitutes for a Go etcd member."""

_LOCAL_CAPABILITIES = frozenset(
    {
        *kinds.SUPPORTED_KINDS,
        kinds.ALARM_CHANGE_CAPABILITY,
        kinds.ETCD_TOKENS_CAPABILITY,
        kinds.ETCD_HASH_CAPABILITY,
    }
)
_GO_ETCD_CAPABILITIES = _LOCAL_CAPABILITIES - {kinds.APPLIERS_SET} | {ETCD_CAPABILITY}
_PEER_NEVER_REPLIED_MESSAGE = (
    "has never reported its release, and an earlier one would misapply this request: start it or remove it"
)
_EARLIER_RELEASE_MESSAGE = (
    "runs an earlier release, which cannot apply this request: upgrade all members first"
)


class SavedCapabilities(NamedTuple):
    """Local storage for the peers' reported capabilities: one line each, starting with the id in hex."""

    content: bytes
    """The capability replies that were saved before this member started."""
    save: Callable[[bytes], Deferred[None]]
    """Replaces the saved content."""


class Capabilities:
    """
    The last reported capabilities of the other members.

    Args:
        clock: Schedules retries.
        cluster: The members.
        local_id: This member's id.
        peers: Sends the peer RPCs.
        saved: Keeps the replies across restarts.
    """

    _log = Logger()

    def __init__(
        self, clock: IReactorTime, cluster: Cluster, local_id: int, peers: Peers, saved: SavedCapabilities
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._local_id = local_id
        self._peers = peers
        self._saved = saved
        self._peer_capabilities: dict[int, frozenset[str]] = {}
        self._replying_connection_start: dict[int, float | None] = {}
        """For each member, the start time of the connection on which it last reported capabilities."""
        self._queries_in_flight: set[tuple[int, float | None]] = set()
        self._poll_timer = Timer(clock)
        self.on_capabilities_received: list[Callable[[int], None]] = []
        """Called with a member's id after its reply is recorded."""
        try:
            lines = map(str.split, saved.content.decode().splitlines())
            self._peer_capabilities = {int(member_id, 16): frozenset(names) for member_id, *names in lines}
        except ValueError as error:
            self._log.warn("ignoring the damaged capabilities file: {error}", error=str(error))
        encoded = " ".join(sorted(_LOCAL_CAPABILITIES)).encode()
        peers.rpc.handlers[CAPABILITIES_RPC.name] = lambda body: succeed(encoded)

    def poll_stale_capabilities(self) -> None:
        """Poll the capabilities of members whose release is unknown or older, until all are up to date."""
        self.stop()
        if outdated := [
            member for member in self._cluster.members if not self._has_current_capabilities(member)
        ]:
            self._poll_timer.start_aligned(CAPABILITY_POLL_SECONDS, self.poll_stale_capabilities)
            for member in outdated:
                self._query_capabilities(member.id)

    def stop(self) -> None:
        """Stop polling the other members for their capabilities."""
        self._poll_timer.stop()

    def check(
        self, kind: str, silently_misapplied: bool = False, wait_seconds: float = inf
    ) -> Deferred[None]:
        """
        Check that an entry may be proposed. Learners count like voters.

        Args:
            kind: The capability that the entry needs.
            silently_misapplied: Whether a member without it would diverge instead of stopping.
            wait_seconds: How long the client can wait; see `RPCDispatcher.timeout_seconds`.

        Raises:
            NotCapableError: A member blocks the entry; the message names it.
        """
        return Deferred.fromCoroutine(
            self._check_all_members_support(kind, silently_misapplied, wait_seconds)
        )

    async def _check_all_members_support(
        self, kind: str, silently_misapplied: bool, wait_seconds: float
    ) -> None:
        queried_ids = {self._local_id}
        # Members may be added while others are being asked.
        while members := [member for member in self._cluster.members if member.id not in queried_ids]:
            queried_ids.update(member.id for member in members)
            await DeferredList(
                [
                    Deferred.fromCoroutine(self._await_capabilities(peer, wait_seconds))
                    for peer in members
                    if self._should_await_capabilities(peer)
                ]
            )
            for member in members:
                known = self._peer_capabilities.get(member.id)
                if known is None and silently_misapplied and has_member_ever_started(member):
                    raise NotCapableError(f"{_describe_member(member)} {_PEER_NEVER_REPLIED_MESSAGE}")
                if known is not None and kind not in known:
                    raise NotCapableError(f"{_describe_member(member)} {_EARLIER_RELEASE_MESSAGE}")

    async def _await_capabilities(self, member: Member, wait_seconds: float) -> None:
        """Ask a member, and give it time to reconnect if it could block an entry: it may just be upgraded."""
        deadline = self._clock.seconds() + self._peers.rpc.timeout_seconds(CAPABILITIES_RPC, wait_seconds)
        while not (
            await self._query_capabilities(member.id, deadline - self._clock.seconds())
            or self._has_current_capabilities(member)
        ):
            if self._clock.seconds() >= deadline or self._peers.is_stopped:
                return
            await deferLater(self._clock, RECONNECTION_POLL_SECONDS)

    async def any_peer_lacks_capability(self, capability: str, wait_seconds: float = inf) -> bool:
        """Return whether any peer is known to lack a capability, first querying reconnected peers."""
        others = [member for member in self._cluster.members if member.id != self._local_id]
        await DeferredList(
            [
                self._query_capabilities(peer.id, wait_seconds)
                for peer in others
                if self._has_reconnected_since_reply(peer.id)
            ]
        )
        return bool(self.members_without_capability(capability))

    def members_without_capability(self, capability: str) -> list[Member]:
        """Return the other members that lacked a capability when they last replied."""
        others = (member for member in self._cluster.members if member.id != self._local_id)
        return [
            member
            for member in others
            if capability not in self._peer_capabilities.get(member.id, _LOCAL_CAPABILITIES)
        ]

    def record_etcd_member(self, member: int) -> None:
        """Record that the transport has identified a member as Go etcd."""
        if not self.is_etcd(member):
            self._record_peer_capabilities(_GO_ETCD_CAPABILITIES, member)

    def is_etcd(self, member: int) -> bool | None:
        """Return whether a member was Go etcd when it last replied; ``None`` if it never has."""
        known = self._peer_capabilities.get(member)
        return None if known is None else ETCD_CAPABILITY in known

    def refresh(self, member: int) -> None:
        """
        Query a member's capabilities, unless it has reported them on its current connection.

        A member that has reconnected may be running different software.
        """
        connection = member, self._peers.active_since(member)
        if connection[1] is None:
            self._query_capabilities(member)
        elif self._has_reconnected_since_reply(member) and connection not in self._queries_in_flight:
            self._queries_in_flight.add(connection)
            self._query_capabilities(member).addCallback(
                lambda _: self._queries_in_flight.discard(connection)
            )

    def _has_reconnected_since_reply(self, member: int) -> bool:
        return self._peers.active_since(member) not in (None, self._replying_connection_start.get(member))

    def _has_current_capabilities(self, member: Member) -> bool:
        known = self._peer_capabilities.get(member.id, ())
        return member.id == self._local_id or ETCD_CAPABILITY in known or _LOCAL_CAPABILITIES.issubset(known)

    def _should_await_capabilities(self, member: Member) -> bool:
        # A connected member is always asked again, because it may have been rolled back.
        connected = self._peers.active_since(member.id) is not None
        return connected or (has_member_ever_started(member) and not self._has_current_capabilities(member))

    def _query_capabilities(self, member: int, wait_seconds: float = inf) -> Deferred[bool]:
        """Ask a member and record its reply; fire with whether it replied."""
        rpc = self._peers.rpc
        reply = rpc.ask(member, CAPABILITIES_RPC, b"", rpc.timeout_seconds(CAPABILITIES_RPC, wait_seconds))
        names = reply.addCallbacks(lambda words: frozenset(words.decode().split()), _capabilities_from_error)
        return names.addCallback(self._record_peer_capabilities, member)

    def _record_peer_capabilities(self, names: frozenset[str] | None, member: int) -> bool:
        if names is None:
            return False
        self._replying_connection_start[member] = self._peers.active_since(member)
        if ETCD_CAPABILITY in names:
            names = _GO_ETCD_CAPABILITIES
        if names != self._peer_capabilities.get(member):
            self._peer_capabilities[member] = names
            self._save_capabilities()
        for notify in self.on_capabilities_received:
            notify(member)
        return True

    def _save_capabilities(self) -> None:
        lines = [
            " ".join([f"{member_id:x}", *sorted(known)]) + "\n"
            for member_id, known in self._peer_capabilities.items()
            if not self._cluster.is_removed(member_id)
        ]
        self._saved.save("".join(lines).encode()).addErrback(self._on_capabilities_save_failed)

    def _on_capabilities_save_failed(self, failure: Failure) -> None:
        failure.trap(OSError)
        self._log.warn("failed to save the capabilities file: {error}", error=failure.getErrorMessage())


def has_member_ever_started(member: Member) -> bool:
    """Return whether a member has ever run; it publishes its client URLs when it first joins."""
    return bool(member.client_urls)


def _capabilities_from_error(failure: Failure) -> frozenset[str] | None:
    failure.trap(EtcdError)
    return frozenset() if failure.value.code is Code.UNIMPLEMENTED else None  # type: ignore[union-attr]


def _describe_member(member: Member) -> str:
    return f"twistedetcd: member {member.name or format(member.id, 'x')}"
