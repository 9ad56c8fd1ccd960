"""Builders of Prometheus metric families."""

import re
from collections.abc import Iterable, Mapping, Sequence

from prometheus_client import generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from twistedetcd.util.statistics import Histogram

LabelledSamples = Iterable[tuple[Mapping[str, str], float]]
"""The samples of a metric, each with its label values."""
NO_LABELS: Mapping[str, str] = {}
_INTEGER_SAMPLE_LINE = re.compile(rb"^([^#\n].*)\.0$", re.MULTILINE)


def gauges(name: str, help_text: str, values: LabelledSamples) -> Metric:
    metric = Metric(name, help_text, "gauge")
    for labels, value in values:
        metric.add_sample(name, dict(labels), float(value))
    return metric


def gauge(name: str, help_text: str, value: float) -> Metric:
    """Build a Prometheus gauge without labels."""
    return gauges(name, help_text, [(NO_LABELS, value)])


def counters(name: str, help_text: str, values: LabelledSamples) -> Metric:
    """
    Build a counter family.

    prometheus_client requires a ``_total`` suffix, so other counters are untyped until `render_registry`
    corrects them.
    """
    metric = Metric(
        name.removesuffix("_total"), help_text, "counter" if name.endswith("_total") else "unknown"
    )
    for labels, value in values:
        metric.add_sample(name, dict(labels), float(value))
    return metric


def render_registry(registry: Collector) -> bytes:
    """Render a registry in the Prometheus text format, with whole numbers as Go prints them."""
    rendered = _INTEGER_SAMPLE_LINE.sub(rb"\1", generate_latest(registry))
    return rendered.replace(b" untyped\n", b" counter\n")  # matches only TYPE lines


def counter(name: str, help_text: str, value: float) -> Metric:
    """Build a Prometheus counter without labels."""
    return counters(name, help_text, [(NO_LABELS, value)])


def histograms(name: str, help_text: str, values: Iterable[tuple[Mapping[str, str], Histogram]]) -> Metric:
    return histograms_from_buckets(
        name,
        help_text,
        ((labels, distribution.buckets(), distribution.total) for labels, distribution in values),
    )


def histogram(name: str, help_text: str, value: Histogram) -> Metric:
    """Build a Prometheus histogram without labels."""
    return histograms(name, help_text, [(NO_LABELS, value)])


def histograms_from_buckets(
    name: str, help_text: str, values: Iterable[tuple[Mapping[str, str], Sequence[tuple[float, int]], float]]
) -> Metric:
    """Build a histogram family from ``(labels, [(upper bound, cumulative count), ...], sum)`` tuples."""
    metric = Metric(name, help_text, "histogram")
    for labels, buckets, total in values:
        for bound, count in buckets:
            bound_label = floatToGoString(bound).removesuffix(".0")
            metric.add_sample(f"{name}_bucket", {**labels, "le": bound_label}, float(count))
        metric.add_sample(f"{name}_sum", dict(labels), total)
        metric.add_sample(f"{name}_count", dict(labels), float(buckets[-1][1]))
    return metric
