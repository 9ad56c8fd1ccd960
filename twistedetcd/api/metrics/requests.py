"""The request latency histogram of etcd 3.7."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import histograms
from twistedetcd.server.requests.request_durations import RequestDurations


def collect(durations: RequestDurations) -> Iterator[Metric]:
    """Yield the histogram.  etcd's ``type`` label is the request kind in camel case."""
    yield histograms(
        "etcd_server_request_duration_seconds",
        "Time from the arrival of a request to its completion.",
        [
            ({"success": str(succeeded).lower(), "type": kind.title().replace("_", "")}, histogram)
            for (kind, succeeded), histogram in sorted(durations.histograms().items())
        ],
    )
