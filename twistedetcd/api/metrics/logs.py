"""The metrics of the log buffers."""

from collections.abc import Iterator

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from twistedetcd.api.metrics.families import counters
from twistedetcd.util.log_buffer import dropped_line_counts


class DroppedLogLinesCollector(Collector):
    """Collects the number of dropped log lines, which all members in a process share."""

    def collect(self) -> Iterator[Metric]:
        yield counters(
            "twistedetcd_log_dropped_lines_total",
            "Log lines and audit records dropped because their destination blocked or failed.",
            [({"destination": name}, count) for name, count in dict(dropped_line_counts).items()],
        )
