"""Checks a leader's follower progress tracking and its CheckQuorum behaviour."""

from twistedetcd.raft.progress import ProgressState
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import NO_MEMBER, Message, MessageType
from twistedetcd.testing.raftsim.disk import Disk
from twistedetcd.testing.raftsim.history import is_quorum
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant

_FOLLOWER_RESPONSE_TYPES = frozenset({MessageType.APP_RESP, MessageType.HEARTBEAT_RESP})


class LeaderInvariantChecker:
    """An invariant checker for one leader during one term."""

    def __init__(self, raft: Raft, disk: Disk, elected_at: int) -> None:
        """
        Args:
            raft: The newly elected leader.
            disk: The leader's disk.
            elected_at: The leader's last index at election, which it counts as matched without a sync.
        """
        self._raft, self._disk, self._elected_at = raft, disk, elected_at
        self._match_index_by_member: dict[int, int] = {}
        self._last_lead_transferee, self._last_seen_configuration = NO_MEMBER, raft.tracker.configuration
        self._elapsed_ticks = 0
        self._last_response_tick_by_member: dict[int, int] = {}

    def check_after_raft_call(self) -> None:
        """Check the leader's progress records after a call into Raft."""
        raft = self._raft
        last, window_max = raft.log.last_index(), raft.config.max_inflight_messages
        before, self._match_index_by_member = self._match_index_by_member, {}
        for member, progress in raft.tracker.members.items():
            match = progress.match
            satisfied = 0 <= match < progress.next and match <= last and match >= before.get(member, 0)
            satisfied = satisfied and len(progress.inflights) <= window_max
            satisfied = satisfied and not progress.has_other_log  # No simulated disk goes back in time.
            if progress.state is ProgressState.SNAPSHOT:
                # A late append rejection can lower ``next``, and a late acknowledgement can raise it.
                satisfied = satisfied and progress.next <= max(progress.pending_snapshot, match) + 1
            if not satisfied:
                text = "leader {} (last index {}) has invalid progress for member {}: {}, previous match {}"
                matched = before.get(member)
                require_invariant(
                    satisfied, Invariant.CONSISTENT_PROGRESS, text, raft.id, last, member, progress, matched
                )
            self._match_index_by_member[member] = match
        transfer_started = raft.lead_transferee not in (NO_MEMBER, self._last_lead_transferee)
        self._last_lead_transferee = raft.lead_transferee
        if transfer_started or raft.tracker.configuration is not self._last_seen_configuration:
            # A transfer restarts the CheckQuorum timer, and a new configuration has not been checked yet.
            self._last_seen_configuration = raft.tracker.configuration
            self._last_response_tick_by_member = dict.fromkeys(raft.tracker.members, self._elapsed_ticks)
        own_match = self._match_index_by_member.get(raft.id, 0)
        if own_match > self._elected_at:
            durable = self._disk.durable_storage.last_index()
            text = "leader {} has its own match index at {}, but its durable log ends at {}"
            require_invariant(
                own_match <= durable, Invariant.CONSISTENT_PROGRESS, text, raft.id, own_match, durable
            )

    def record_received_message(self, message: Message) -> None:
        """Record follower activity from a message that the leader is about to step."""
        if message.type in _FOLLOWER_RESPONSE_TYPES and message.term == self._raft.term:
            self._last_response_tick_by_member[message.sender] = self._elapsed_ticks

    def check_quorum_after_tick(self) -> None:
        """Check after a tick that the leader has heard from a quorum within two election timeouts."""
        raft = self._raft
        self._elapsed_ticks += 1
        if not raft.config.check_quorum:
            return
        timeout_ticks = 2 * raft.config.election_ticks
        recently_active = [
            member
            for member in raft.tracker.members
            if member == raft.id
            or self._elapsed_ticks
            - self._last_response_tick_by_member.setdefault(member, self._elapsed_ticks)
            <= timeout_ticks
        ]
        text = "member {} is still leader after {} ticks, having heard only from {} of {}"
        configuration = raft.tracker.configuration
        satisfied = is_quorum(configuration, recently_active)
        require_invariant(
            satisfied,
            Invariant.QUORUM_CHECK,
            text,
            raft.id,
            self._elapsed_ticks,
            recently_active,
            configuration,
        )
