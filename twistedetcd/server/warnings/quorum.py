"""The warnings that one more failure would lose the quorum, and that no quorum acknowledges writes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.members import Cluster
from twistedetcd.raft.node import RawNode
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.warning_list import MemberWarning, WarningKind

ABSENCE_SECONDS_MIN = 45.0
"""Longer than a restart or a promotion takes, and short enough for a warning within a minute."""
FAULT_TOLERANT_VOTERS_MIN = 3
STUCK_SECONDS_MIN = 45.0
"""Far longer than a commit takes on a slow disk or link, and short enough for a warning within a minute."""
STUCK_SUBJECT_PREFIX = "no commit after "


class FaultToleranceCheck:
    """
    A warning source that compares the voters that are connected and keep up with the quorum.

    Each voter's absence is timed separately, so that a rolling restart does not add up to one long absence.
    A voter that lacks entries which were committed at the previous poll is absent too: if another one failed,
    writes would wait for it. Only the leader knows which entries a voter has.
    """

    def __init__(self, now: Callable[[], float], cluster: Cluster, peers: Peers, raft: RawNode) -> None:
        self._now, self._cluster, self._peers, self._raft = now, cluster, peers, raft
        self._previous_commit_index = 0
        self._absent_since: dict[int, float] = {}

    def __call__(self) -> Iterator[MemberWarning]:
        now, voters, peers = self._now(), self._cluster.voters, self._peers
        disconnected = {
            one.id for one in voters if one.id != peers.member_id and not peers.is_connected(one.id)
        }
        self._absent_since = {
            member_id: self._absent_since.get(member_id, now)
            for member_id in disconnected | self._poll_lagging_ids()
        }
        if len(self._cluster.members) < FAULT_TOLERANT_VOTERS_MIN:
            return
        if len(voters) < FAULT_TOLERANT_VOTERS_MIN:
            yield MemberWarning(
                WarningKind.FAULT_TOLERANCE,
                f"Only {len(voters)} of {len(self._cluster.members)} members can vote, so one failure would "
                "lose the quorum. Start the learners, and have them promoted once they have caught up.",
                subject="learners",
                delay_seconds=ABSENCE_SECONDS_MIN,
            )
            return
        absent = [one for one in voters if now - self._absent_since.get(one.id, now) >= ABSENCE_SECONDS_MIN]
        available, quorum = len(voters) - len(absent), len(voters) // 2 + 1
        if available > quorum:
            return
        unreachable = _join_names(one for one in absent if one.id in disconnected)
        lagging = _join_names(one for one in absent if one.id not in disconnected)
        state = "can be reached and keep up with the leader" if lagging else "can be reached"
        effect = "one more failure would lose the quorum" if available == quorum else "there is no quorum"
        restart = f"Start, reconnect or replace {unreachable}"
        check = f"check the disk, CPU and network of {lagging}"
        if unreachable:
            step = f"{restart}; if the lag lasts, {check}" if lagging else restart
        else:
            step = f"If this lasts, {check}"
        message = f"Only {available} of {len(voters)} voters {state}, so {effect}. {step}."
        yield MemberWarning(WarningKind.FAULT_TOLERANCE, message)

    def _poll_lagging_ids(self) -> set[int]:
        required_index, self._previous_commit_index = self._previous_commit_index, self._raft.committed
        return {
            member_id for member_id, one in self._raft.status().progress.items() if one.match < required_index
        }


def stuck_write_warnings(cluster: Cluster, raft: RawNode) -> Iterator[MemberWarning]:
    """
    Warn if this member leads, and its oldest uncommitted entry stays uncommitted.

    `FaultToleranceCheck` cannot see that a majority lags, because the commit index then stands still.
    """
    status = raft.status()
    if not status.progress or status.last_index == raft.committed or raft.is_sole_voter:
        return  # A sole voter waits only for its disk, which has a warning of its own.
    lagging_ids = {member_id for member_id, one in status.progress.items() if one.match <= raft.committed}
    lagging = _join_names(one for one in cluster.voters if one.id in lagging_ids)
    yield MemberWarning(
        WarningKind.FAULT_TOLERANCE,
        f"No write has committed for at least {STUCK_SECONDS_MIN:g} seconds, because the leader is waiting "
        f"for {lagging}. Check the disk and network of {lagging}. A link with a wrong MTU can pass "
        "heartbeats, but drop large packets.",
        # Each commit changes the subject, which restarts the delay.  So a backlog that moves is never listed.
        subject=f"{STUCK_SUBJECT_PREFIX}{raft.committed} in term {raft.term}",
        delay_seconds=STUCK_SECONDS_MIN,
    )


def _join_names(members: Iterable[Member]) -> str:
    return ", ".join(sorted(member.name or f"{member.id:x}" for member in members))
