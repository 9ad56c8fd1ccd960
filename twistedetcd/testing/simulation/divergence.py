"""Makes the members compare their keys often, and fails a run in which they differ."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from unittest.mock import patch

from twistedetcd.server.integrity import comparison
from twistedetcd.server.integrity.key_summary import KeySummary
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.warning_list import WarningKind
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.store_monitor import intercept

PAUSES_SECONDS = (1.0, 3.0)
"""Each comparison commits the open batch, so some seeds pause for longer than a small batch may wait."""
COUNT_NAME_BY_VERDICT = {False: "compared_equal", True: "compared_different", None: "compared_unclear"}


@contextmanager
def frequent_comparisons(random: Random) -> Iterator[None]:
    """Shorten the pauses between comparisons, for the whole Python process, until the block ends."""
    seconds = random.choice(PAUSES_SECONDS)
    with patch.multiple(comparison, FIRST_DELAY_SECONDS=seconds, PAUSE_SECONDS_MIN=seconds):
        yield


def find_key_comparison(member: EtcdServer) -> comparison.KeyComparison:
    """Return the component that compares a member's keys with those of its peers."""
    [found] = [
        task for task in member._controllers.periodic_tasks if isinstance(task, comparison.KeyComparison)
    ]
    return found


class DivergenceMonitor:
    """Counts the verdicts of a member that is about to start, and reports a difference that has no cause."""

    def __init__(self, process: MemberProcess, cluster: Cluster, counts: Counter[str]) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._machine = process.machine
        self._warnings = process.assembly.member.warnings
        self._cluster = cluster
        self._counts = counts
        self._has_compared_different = False
        intercept(find_key_comparison(process.assembly.member), "_compare", self._compare)
        intercept(self._warnings, "poll", self._poll)

    def _compare(
        self, compare: Callable[..., bool | None], response: bytes, peer_id: int, ours: KeySummary
    ) -> bool | None:
        verdict = compare(response, peer_id, ours)
        self._counts[COUNT_NAME_BY_VERDICT[verdict]] += 1
        if verdict:
            self._has_compared_different = True
            pair = [
                self._machine,
                *(machine for machine in self._cluster.machines if machine.member_id == peer_id),
            ]
            if not any(machine.has_injected_damage for machine in pair):
                theirs = KeySummary.decode(response)
                self._report(f"has {ours}, but member {peer_id:x} has {theirs}")
        return verdict

    def _poll(self, poll: Callable[[], None]) -> None:
        poll()
        # A warning without such a verdict comes from the leader's `Progress.has_other_log`.
        for warning in self._warnings.current():
            if warning.kind is WarningKind.DIVERGENCE and not self._has_compared_different:
                self._report(warning.message)

    def _report(self, finding: str) -> None:
        self._machine.world.problem(self._machine.name, f"differs from a peer: {finding}")
