"""A member's Prometheus collector and registry."""

from collections.abc import Iterator, Sequence

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from twistedetcd.api.metrics import absent, calls, network, process, requests, server, storage
from twistedetcd.api.metrics.families import counters, gauge, render_registry
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.server.member import EtcdServer

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8; escaping=underscores"


class MemberCollector(Collector):
    """Collects a member's metrics. ``feature_gates`` lists the non-default gate settings."""

    def __init__(
        self, member: EtcdServer, counters: CallCounters | None = None, feature_gates: Sequence[str] = ()
    ) -> None:
        self._member = member
        self._call_counters = counters or CallCounters()
        self._feature_gate_overrides = feature_gates
        self._scrape_count = 0

    def describe(self) -> list[Metric]:
        """Return no metrics: a member may not have started when its collector is registered."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Read the member's current state; a family without any series is left out, as by etcd."""
        return (family for family in self._collect_metric_families() if family.samples)

    def _collect_metric_families(self) -> Iterator[Metric]:
        member = self._member
        yield from server.collect(member, self._feature_gate_overrides)
        yield from requests.collect(member.slow_request_log.durations)
        yield from storage.collect(member)
        yield from network.collect(member)
        yield from calls.collect(self._call_counters)
        yield from process.collect()
        yield from absent.collect()
        self._scrape_count += 1
        yield counters(
            "promhttp_metric_handler_requests_total",
            "Scrapes of the metrics endpoint.",
            [({"code": "200"}, self._scrape_count)],
        )
        yield gauge("promhttp_metric_handler_requests_in_flight", "Metrics scrapes in flight.", 1)


class Metrics:
    """A per-member registry with a `MemberCollector`, the process metrics and ``others``."""

    def __init__(
        self,
        member: EtcdServer,
        counters: CallCounters | None = None,
        feature_gates: Sequence[str] = (),
        *others: Collector,
    ) -> None:
        self._prometheus_registry = CollectorRegistry()
        for other in others:
            self._prometheus_registry.register(other)
        self._prometheus_registry.register(MemberCollector(member, counters, feature_gates))
        ProcessCollector(registry=self._prometheus_registry)

    def text(self) -> bytes:
        """Render all metrics in the Prometheus text format."""
        return render_registry(self._prometheus_registry)
