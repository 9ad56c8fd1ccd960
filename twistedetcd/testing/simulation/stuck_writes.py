"""Checks each warning that no write commits against the member's progress at every tick."""

from collections import Counter
from collections.abc import Callable

from twistedetcd.raft.types import Role
from twistedetcd.server.warnings import quorum
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept


class StuckWriteMonitor:
    """Reports a false warning as a problem, and counts the polls with a true one as ``stuck_warnings``."""

    def __init__(self, process: MemberProcess, counts: Counter[str]) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._machine = process.machine
        self._now = process.clock.seconds
        self._member = process.assembly.member
        self._counts = counts
        self._commit_index = 0
        self._progressed_at = self._now()
        self._member.node.on_tick.append(self._sample)
        intercept(self._member.warnings, "poll", self._poll)

    def _sample(self) -> None:
        raft = self._member.node.raft
        if raft.role is not Role.LEADER or raft.committed != self._commit_index:
            self._commit_index = raft.committed
            self._progressed_at = self._now()

    def _poll(self, poll: Callable[[], None]) -> None:
        self._sample()
        poll()
        raft = self._member.node.raft
        for warning in self._member.warnings.current():
            if not warning.subject.startswith(quorum.STUCK_SUBJECT_PREFIX):
                continue
            is_idle = raft.status().last_index == raft.committed
            if is_idle or self._now() - self._progressed_at < quorum.STUCK_SECONDS_MIN:
                self._machine.world.problem(self._machine.name, f"warns falsely: {warning.message}")
            else:
                self._counts["stuck_warnings"] += 1
