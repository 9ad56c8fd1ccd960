"""Checks each warning of an absent seed against the newest member list that any member has applied."""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from twistedetcd.server.auto import absent_seeds
from twistedetcd.server.member import EtcdServer
from twistedetcd.testing.simulation.auto.members import AutoCluster, AutoMachine
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept

ABSENCE_FRACTION_MIN = 0.9
"""A warning may seem a little early, because clocks drift and the lists are sampled only at ticks."""
LATE_SECONDS_MAX = 45.0
"""How long a warning may outlast its cause, on a member that was cut off just before the seed returned."""


@dataclass
class _Membership:
    """What is known of the member list of one history."""

    began_at: float
    applied_index: int = 0
    listed_at: dict[str, float] = field(default_factory=dict)
    """When each peer URL was last in the list."""
    overdue_at: dict[str, float] = field(default_factory=dict)
    """When each seed's URL had last been missing for long enough to warn."""


class SeedWarningMonitor:
    """Reports a false warning as a problem, and counts the polls with a true one as ``seed_warnings``."""

    def __init__(self, cluster: AutoCluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._membership_by_history: dict[str, _Membership] = {}
        self._world.on_assembled.append(self._follow)

    def _follow(self, process: MemberProcess) -> None:
        machine = process.machine
        assert process.assembly is not None and isinstance(machine, AutoMachine)
        member = process.assembly.member

        def poll_and_check(poll: Callable[[], None]) -> None:
            poll()
            self._check(machine, member)

        member.node.on_tick.append(lambda: self._sample(machine, member))
        intercept(member.warnings, "poll", poll_and_check)

    def _membership_of(self, machine: AutoMachine) -> _Membership:
        history = self._cluster.history_of(machine)
        return self._membership_by_history.setdefault(history, _Membership(self._world.clock.seconds()))

    def _sample(self, machine: AutoMachine, member: EtcdServer) -> None:
        now = self._world.clock.seconds()
        membership = self._membership_of(machine)
        if member.node.applied_index >= membership.applied_index:
            membership.applied_index = member.node.applied_index
            membership.listed_at.update(
                (url, now) for peer in member.cluster.members for url in peer.peer_urls
            )
        for [url] in machine.config.initial_cluster.values():
            absent_seconds = now - membership.listed_at.get(url, membership.began_at)
            if absent_seconds >= absent_seeds.ABSENCE_SECONDS_MIN * ABSENCE_FRACTION_MIN:
                membership.overdue_at[url] = now

    def _check(self, machine: AutoMachine, member: EtcdServer) -> None:
        for warning in member.warnings.current():
            if not warning.subject.startswith(absent_seeds.SUBJECT_PREFIX):
                continue
            url = warning.subject.removeprefix(absent_seeds.SUBJECT_PREFIX)
            overdue_at = self._membership_of(machine).overdue_at.get(url, -inf)
            is_late = self._world.clock.seconds() - overdue_at > LATE_SECONDS_MAX
            if is_late or member.cluster.member_by_peer_url(url) is not None:
                self._world.problem(machine.name, f"warns falsely: {warning.message}")
            else:
                self._cluster.action_counts["seed_warnings"] += 1
