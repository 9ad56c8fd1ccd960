"""Reads a member's metrics."""

from prometheus_client.parser import text_string_to_metric_families


def samples(text: bytes) -> dict[str, float]:
    """Parse a scrape into values keyed by metric name and labels."""
    found = {}
    for family in text_string_to_metric_families(text.decode()):
        for sample in family.samples:
            labels = ",".join(f"{name}={value}" for name, value in sample.labels.items())
            # The parser ends the names of all counters with _total.
            name = sample.name if sample.name.encode() in text else sample.name.removesuffix("_total")
            found[f"{name}{{{labels}}}" if labels else name] = sample.value
    return found
