"""The warning that members have different seeds or tokens.  An empty member could then not join."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf

from twisted.internet.defer import CancelledError, Deferred

from twistedetcd.cluster.member import Member
from twistedetcd.server.auto.leader import LeaderContext
from twistedetcd.server.auto.messages import NotInAutoModeError, Requester, RequestError, Status
from twistedetcd.server.auto.recognition import find_different_flags
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.tracebacks import drop_traceback

DIFFERENCE_SECONDS_MIN = 600.0
"""Longer than the rolling restart that changes a flag on all members."""
RETRY_SECONDS = 60.0
"""The pause after a failed request.  Each request opens a connection, and the warning is not urgent."""
SUBJECT_PREFIX = "flags of "


@dataclass(slots=True)
class _Peer:
    connected_at: float | None = None
    """The peer's connection time when it was last asked.  Another time means that it has reconnected."""
    retry_at: float = inf
    different_flags: tuple[str, ...] = ()


class FlagComparison:
    """
    Compares this member's seeds and token with those of each connected, self-managing peer.

    Peers that are not seeds count too, because any voter can become the leader, which admits empty members.
    Flags change only with a restart, so one response for each connection is enough.
    """

    def __init__(
        self, context: LeaderContext, requester: Requester, local_status: Callable[[], Status]
    ) -> None:
        self._context = context
        self._requester = requester
        self._local_status = local_status
        self._peers: dict[int, _Peer] = {}
        self._requests: dict[int, Deferred[None]] = {}

    def poll(self) -> None:
        """Ask each peer that has not responded since it connected, unless a request to it is in flight."""
        context = self._context
        members = [member for member in context.cluster.members if member.id != context.peers.member_id]
        self._peers = {member.id: self._peers.get(member.id) or _Peer() for member in members}
        self._requests = {
            peer_id: request for peer_id, request in self._requests.items() if not request.called
        }
        for member in members:
            peer = self._peers[member.id]
            connected_at = context.peers.active_since(member.id)
            if connected_at is None or member.id in self._requests:
                continue
            if connected_at != peer.connected_at or context.clock.seconds() >= peer.retry_at:
                peer.connected_at = connected_at
                self._requests[member.id] = Deferred.fromCoroutine(self._update(member, peer))

    def stop(self) -> None:
        """Cancel the requests in flight."""
        for request in self._requests.values():
            request.addErrback(lambda failure: failure.trap(CancelledError)).cancel()

    def warnings(self) -> Iterator[MemberWarning]:
        """Yield a warning for each connected peer whose flags differ."""
        for member in self._context.cluster.members:
            peer = self._peers.get(member.id)
            if peer is None or not peer.different_flags or not self._context.peers.is_connected(member.id):
                continue
            name = member.name or f"{member.id:x}"
            flags = " and ".join(peer.different_flags)
            yield MemberWarning(
                WarningKind.FAULT_TOLERANCE,
                f"This member and {name} differ in {flags}, so a member that loses its data may never "
                f"rejoin. Give all members the same {flags}, and restart the changed members one at a time.",
                subject=f"{SUBJECT_PREFIX}{member.id:x}",
                delay_seconds=DIFFERENCE_SECONDS_MIN,
            )

    async def _update(self, member: Member, peer: _Peer) -> None:
        flags = await self._compare(member)
        peer.different_flags = flags or ()
        peer.retry_at = self._context.clock.seconds() + RETRY_SECONDS if flags is None else inf

    async def _compare(self, member: Member) -> tuple[str, ...] | None:
        """Return the flags in which a peer differs, or ``None`` if that peer did not respond."""
        try:
            theirs = await self._requester.status(member.peer_urls)
        except RequestError as error:
            drop_traceback(error)
            # Go etcd and static members have no seeds.
            return () if isinstance(error, NotInAutoModeError) else None
        ours = self._local_status()
        if (theirs.cluster_id, theirs.member_id) != (ours.cluster_id, member.id):
            return None  # The peer's address now leads to another process.
        return find_different_flags(ours, theirs)
