"""
Refusal of a member that has the IDs of this cluster, but another history.

Each side of a handshake presents the origin of its history.  Raft cannot notice the difference: two restored
logs begin with the same entries, whatever the stores hold.
"""

from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.conventions.history import ORIGIN_PATTERN, History
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.util.logger import Logger

REMEMBERED_PEERS_MAX = 128


class PeerOrigins:
    """
    This member's history, and the origins that its peers have presented.

    A member without a record, such as one that has joined, takes the origin of its leader.  Otherwise it
    could later replicate its log to a member that the others refuse.

    Args:
        history: The directory's history.
        save: Replaces the directory's record.

    Attributes:
        refused_peer_ids: The peers whose last handshake presented another origin than this member has now.
    """

    _log = Logger()

    def __init__(self, history: History, save: Callable[[History], Deferred[None]]) -> None:
        self.history = history
        self._save = save
        self._origins_by_peer: dict[int, str] = {}
        self.refused_peer_ids: set[int] = set()
        self._last_refusal = ""

    def check(self, peer: int, presented: str) -> str:
        """Return why a peer that presents this origin must be refused, or an empty string."""
        if presented and not ORIGIN_PATTERN.fullmatch(presented):
            return "the ID of the sender's history is malformed"
        if self.history.origin and presented not in ("", self.history.origin):
            return self._report(peer, presented)
        self.refused_peer_ids.discard(peer)
        if not self.history.origin and self._origins_by_peer.get(peer, "") != presented:
            self._origins_by_peer[peer] = presented
            if len(self._origins_by_peer) > REMEMBERED_PEERS_MAX:
                del self._origins_by_peer[next(iter(self._origins_by_peer))]
        return ""

    def follow(self, leader: int) -> None:
        """Take the origin of a new leader, unless this member has one."""
        origin = self._origins_by_peer.get(leader)
        if leader == NO_MEMBER or self.history.origin or not origin:
            return
        self.update(self.history._replace(origin=origin))
        # Their connections were accepted while this member had nothing to compare.
        for peer, presented in self._origins_by_peer.items():
            if presented not in ("", origin):
                self.refused_peer_ids.add(peer)
                self._report(peer, presented)
        self._origins_by_peer.clear()

    def mark_established(self) -> Deferred[None]:
        """Record that this member has looked for rivals, so that later starts do not wait for one."""
        return self.update(self.history._replace(is_new=False))

    def update(self, history: History) -> Deferred[None]:
        """Replace this member's history, and save it."""
        self.history = history
        return self._save(history).addErrback(self._on_save_failed)

    def _on_save_failed(self, failure: Failure) -> None:
        failure.trap(OSError)
        self._log.warn(
            "failed to save this member's history; the next start tries again: {error}",
            error=failure.getErrorMessage(),
        )

    def _report(self, peer: int, presented: str) -> str:
        first, second = sorted((presented, self.history.origin))
        reason = (
            f"the two members have different histories, {first} and {second}: they were restored from "
            "different states, or restored or recovered separately. Stop the cluster, and restore every "
            "member from one snapshot file; or replace the member whose data is not wanted"
        )
        if reason not in self._last_refusal:
            self._last_refusal = f"{self._last_refusal[-2000:]}{reason}"
            self._log.error("refusing member {peer}: {reason}", peer=f"{peer:x}", reason=reason)
        return reason
