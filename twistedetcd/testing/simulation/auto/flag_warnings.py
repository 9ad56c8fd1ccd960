"""Checks each warning of different seeds or tokens against the flags with which the members started."""

from collections.abc import Callable
from math import inf

from twistedetcd.config import Config
from twistedetcd.server.auto.flag_comparison import SUBJECT_PREFIX
from twistedetcd.testing.simulation.auto.members import AutoCluster
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept

LATE_SECONDS_MAX = 15.0
"""How long a warning may outlast its cause, until the restarted peer has been asked again."""


class FlagWarningMonitor:
    """Reports a false warning as a problem, and counts the polls with a true one as ``flag_warnings``."""

    def __init__(self, cluster: AutoCluster) -> None:
        self._counts = cluster.action_counts
        self._world = cluster.world
        self._config_by_member_id: dict[int, Config] = {}
        self._world.on_assembled.append(self._follow)

    def _follow(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "the member must be initialized"
        machine = process.machine
        config = machine.config
        warnings = process.assembly.member.warnings
        differed_at: dict[int, float] = {}

        def poll_and_check(poll: Callable[[], None]) -> None:
            poll()
            now = self._world.clock.seconds()
            for peer_id, theirs in self._config_by_member_id.items():
                if theirs.initial_cluster_state == "auto" and _flags_of(theirs) != _flags_of(config):
                    differed_at[peer_id] = now
            for warning in warnings.current():
                if not warning.subject.startswith(SUBJECT_PREFIX):
                    continue
                peer_id = int(warning.subject.removeprefix(SUBJECT_PREFIX), 16)
                if now - differed_at.get(peer_id, -inf) > LATE_SECONDS_MAX:
                    self._world.problem(machine.name, f"warns falsely: {warning.message}")
                else:
                    self._counts["flag_warnings"] += 1

        self._config_by_member_id[machine.member_id] = config
        intercept(warnings, "poll", poll_and_check)


def _flags_of(config: Config) -> tuple[str, set[str]]:
    return config.initial_cluster_token, set(config.configured_seed_urls)
