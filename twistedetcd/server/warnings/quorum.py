"""The warning that one more failure would lose the quorum."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from twistedetcd.cluster.members import Cluster
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.warnings.warning_list import MemberWarning, WarningKind

ABSENCE_SECONDS_MIN = 45.0
"""Longer than a restart or a promotion takes, and short enough for a warning within a minute."""
FAULT_TOLERANT_VOTERS_MIN = 3


class FaultToleranceCheck:
    """
    A warning source that compares the reachable voters with the quorum.

    Each voter's absence is timed separately, so that a rolling restart does not add up to one long absence.
    """

    def __init__(self, now: Callable[[], float], cluster: Cluster, peers: Peers) -> None:
        self._now, self._cluster, self._peers = now, cluster, peers
        self._absent_since: dict[int, float] = {}

    def __call__(self) -> Iterator[MemberWarning]:
        now, voters, peers = self._now(), self._cluster.voters, self._peers
        self._absent_since = {
            voter.id: self._absent_since.get(voter.id, now)
            for voter in voters
            if voter.id != peers.member_id and not peers.is_connected(voter.id)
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
        absent = sorted(
            voter.name or f"{voter.id:x}"
            for voter in voters
            if now - self._absent_since.get(voter.id, now) >= ABSENCE_SECONDS_MIN
        )
        reachable, quorum = len(voters) - len(absent), len(voters) // 2 + 1
        if reachable <= quorum:
            effect = "one more failure would lose the quorum" if reachable == quorum else "there is no quorum"
            yield MemberWarning(
                WarningKind.FAULT_TOLERANCE,
                f"Only {reachable} of {len(voters)} voters can be reached, so {effect}. "
                f"Start, reconnect or replace {', '.join(absent)}.",
            )
