"""The metric of the clients that are turned away before they make a call."""

from collections.abc import Iterator

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from twistedetcd.api.metrics.families import counters
from twistedetcd.protocols.rejections import RejectedClients


class RejectedClientsCollector(Collector):
    """Collects the rejections of a member's client and metrics ports."""

    def __init__(self, rejected_clients: RejectedClients) -> None:
        self._rejected_clients = rejected_clients

    def collect(self) -> Iterator[Metric]:
        yield counters(
            "twistedetcd_clients_rejected_total",
            "Connections and requests that failed before a call began, other than for load.",
            [({"reason": reason.value}, count) for reason, count in self._rejected_clients.counts.items()],
        )
