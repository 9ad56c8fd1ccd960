"""A model of a backend's pages, which stay in use for as long as they hold any record."""

from collections import Counter
from collections.abc import Mapping
from math import ceil
from typing import NamedTuple


class PageLayout(NamedTuple):
    """
    The pages of a backend.

    Attributes:
        page_bytes: The size of a page.
        record_overhead_bytes: What each record takes in addition to its key and value.
        fixed_bytes: Stands for data that the workload never touches.
    """

    page_bytes: int
    record_overhead_bytes: int = 0
    fixed_bytes: int = 0


class PageUsage:
    """
    Appends records to pages. A record that is larger than a page gets pages of its own.

    Attributes:
        record_bytes: The size of the keys and values.
        used_bytes: The size of the pages that hold them.
    """

    def __init__(self, layout: PageLayout) -> None:
        self._layout = layout
        self._places: dict[bytes, tuple[bytes, int]] = {}
        """Each record's page, named by the first key that was put there, and its size."""
        self._record_counts = Counter[bytes]()
        self._last_page, self._last_page_free_bytes = b"", 0
        self.record_bytes = 0
        self.used_bytes = layout.fixed_bytes

    def write(self, records: Mapping[bytes, bytes | None]) -> None:
        """Add records, or delete those whose value is ``None``."""
        for key, value in records.items():
            if key in self._places:
                self._count(*self._places.pop(key), change=-1)
            if value is not None:
                size = len(key) + len(value)
                self._places[key] = self._choose_page(key, size), size
                self._count(*self._places[key], change=1)

    def _choose_page(self, key: bytes, size: int) -> bytes:
        page_bytes, overhead_bytes, _ = self._layout
        size += overhead_bytes
        if size > page_bytes:
            return key
        if size > self._last_page_free_bytes:
            self._last_page, self._last_page_free_bytes = key, page_bytes
        self._last_page_free_bytes -= size
        return self._last_page

    def _count(self, page: bytes, size: int, change: int) -> None:
        page_bytes, overhead_bytes, _ = self._layout
        self.record_bytes += change * size
        self._record_counts[page] += change
        if self._record_counts[page] == max(0, change):  # the page's first record, or its last
            self.used_bytes += change * ceil((size + overhead_bytes) / page_bytes) * page_bytes
        if not self._record_counts[page]:
            del self._record_counts[page]
