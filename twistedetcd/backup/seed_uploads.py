"""Finds the seeds that run, but whose uploads do not arrive in this member's target."""

from collections.abc import Mapping
from typing import NamedTuple

SILENT_SECONDS = 120.0
"""A seed is reported after this long without an upload.  Even an idle seed uploads six times meanwhile."""


class SeedUploads(NamedTuple):
    """How many segments the target has from a seed, and when a listing first showed that number."""

    segment_count: int
    since: float

    def is_absent(self, now: float) -> bool:
        """Return whether the seed has never written to the target, or has stopped."""
        return not self.segment_count or now - self.since >= SILENT_SECONDS


def track_uploads(
    previous: Mapping[str, SeedUploads], counts: Mapping[str, int], now: float
) -> dict[str, SeedUploads]:
    """Return each seed's segment count, and since when it is unchanged.  No other member's clock is used."""
    unchanged = {
        name: uploads for name, uploads in previous.items() if uploads.segment_count == counts.get(name)
    }
    return {name: SeedUploads(count, now) for name, count in counts.items()} | unchanged
