"""Process metrics that prometheus_client does not provide."""

import platform
import resource
from collections.abc import Iterator

from prometheus_client.core import Metric

from twistedetcd.api.metrics.families import counter, gauge, gauges
from twistedetcd.files.descriptors import descriptor_soft_limit, open_descriptor_count

_NETSTAT_PATH = "/proc/self/net/netstat"


def collect() -> Iterator[Metric]:
    yield gauge("os_fd_limit", "Limit on open file descriptors.", descriptor_soft_limit())
    used = open_descriptor_count()
    if used is not None:
        yield gauge("os_fd_used", "File descriptors in use.", used)
    yield gauge(
        "process_virtual_memory_max_bytes", "Address space limit.", resource.getrlimit(resource.RLIMIT_AS)[0]
    )
    traffic = _network_traffic_metrics()
    if traffic is not None:
        received, sent = traffic
        yield counter(
            "process_network_receive_bytes_total", "IP bytes received in this network namespace.", received
        )
        yield counter(
            "process_network_transmit_bytes_total", "IP bytes sent in this network namespace.", sent
        )
    version = f"none, Python {platform.python_version()}"
    yield gauges("etcd_server_go_version", "Python version.", [({"server_go_version": version}, 1)])


def _network_traffic_metrics() -> tuple[int, int] | None:
    """Return the IP bytes received and sent in this network namespace, or ``None`` if unavailable."""
    try:
        with open(_NETSTAT_PATH, encoding="utf-8") as file:
            rows = [line.split() for line in file if line.startswith("IpExt:")]
    except OSError:
        return None
    values_by_name = dict(zip(*rows, strict=True)) if len(rows) == 2 else {}
    return (
        (int(values_by_name["InOctets"]), int(values_by_name["OutOctets"]))
        if "OutOctets" in values_by_name
        else None
    )
