"""Checks each warning of a stale voter against what that voter has applied, which the leader cannot see."""

from collections import Counter
from collections.abc import Callable
from math import inf

from twistedetcd.server.warnings.quorum import STALE_SUBJECT_PREFIX
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept

LATE_SECONDS_MAX = 45.0
"""How long a warning may outlast its cause, until the leader is sure that the voter has stopped."""


class StaleVoterMonitor:
    """Reports a false warning as a problem, and counts the polls with a true one as ``stale_warnings``."""

    def __init__(self, process: MemberProcess, cluster: Cluster, counts: Counter[str]) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._machine = process.machine
        self._now = process.clock.seconds
        self._node = process.assembly.member.node
        self._warnings = process.assembly.member.warnings
        self._cluster = cluster
        self._counts = counts
        self._behind_at: dict[int, float] = {}
        """When each member was last seen running, and lacking an entry that this member had applied."""
        intercept(self._warnings, "poll", self._poll)

    def _poll(self, poll: Callable[[], None]) -> None:
        poll()
        for machine in self._cluster.machines:
            is_open = machine.process is not None and machine.process.assembly is not None
            if is_open and machine.applied_index < self._node.applied_index:
                self._behind_at[machine.member_id] = self._now()
        for warning in self._warnings.current():
            if not warning.subject.startswith(STALE_SUBJECT_PREFIX):
                continue
            member_id = int(warning.subject.removeprefix(STALE_SUBJECT_PREFIX), 16)
            if self._now() - self._behind_at.get(member_id, -inf) > LATE_SECONDS_MAX:
                self._machine.world.problem(self._machine.name, f"warns falsely: {warning.message}")
            else:
                self._counts["stale_warnings"] += 1
