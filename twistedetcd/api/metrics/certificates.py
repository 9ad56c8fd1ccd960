"""The metric of certificate expiry, exported only with TLS."""

from collections.abc import Callable, Iterator, Mapping

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from twistedetcd.api.metrics.families import gauges


class CertificateMetricsCollector(Collector):
    """Collects the Unix times that ``get_expiry_by_flag`` returns."""

    def __init__(self, get_expiry_by_flag: Callable[[], Mapping[str, float]]) -> None:
        self._get_expiry_by_flag = get_expiry_by_flag

    def collect(self) -> Iterator[Metric]:
        if expiry_by_flag := self._get_expiry_by_flag():
            yield gauges(
                "twistedetcd_certificate_expiry_timestamp_seconds",
                "Unix time at which the first certificate in the flag's file expires.",
                [({"flag": flag}, expiry) for flag, expiry in expiry_by_flag.items()],
            )
