"""The base class of the tests that evaluate the alert rules on real members' metrics."""

from pathlib import Path

from tests.interop.clusters import ClusterCase
from tests.interop.containers import require
from tests.interop.monitoring.alerting import (
    CLIENTS_REJECTED,
    OVERLOADED,
    SYMPTOM_ALERTS,
    Scrape,
    find_firing_alerts,
    scrape,
)
from tests.interop.servers import CALL_SECONDS_MAX
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.pb.services import METHODS


class AlertCase(ClusterCase):
    def setUp(self) -> None:
        require("promtool")

    def start(self, *arguments, **options) -> None:
        self.create_cluster(*arguments, **options).start()
        self.leader = self.members[self.members.leader()]

    def begin(self, method: str, timeout: float = CALL_SECONDS_MAX, **fields):
        """Begin a call to the leader, and return its future."""
        path = PATH_BY_NAME[method]
        request = METHODS[path].request(**fields).SerializeToString()
        return self.leader.channel.unary_unary(path).future(request, timeout=timeout)

    def scrape_all(self) -> dict[str, Scrape]:
        return {name: scrape(self.members[name]) for name in self.members.live}

    def alerts(self, before: dict[str, Scrape], after: dict[str, Scrape]) -> set[str]:
        """Return only the alerts on what clients suffer, because others depend on this machine's disk."""
        firing = find_firing_alerts(before, after, Path(self.mktemp()))
        return firing & {*SYMPTOM_ALERTS, CLIENTS_REJECTED, OVERLOADED}
