"""The pauses of the backend's writer thread."""

from itertools import count, pairwise
from types import SimpleNamespace
from unittest.mock import Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends import checksummed, pacing
from twistedetcd.backends.pacing import ITEMS_PER_PART, WORK_SECONDS_MIN, paced_parts
from twistedetcd.schema import KEY


class PacingTests(SynchronousTestCase):
    def count_pauses(self, items: int, pause_seconds: float, threads: int = 2) -> int:
        """Process items, taking a little over `WORK_SECONDS_MIN` per part, and count the pauses."""
        clock, pauses, seen = Clock(), list[None](), list[int]()
        self.patch(pacing, "active_count", lambda: threads)
        self.patch(pacing, "perf_counter", clock.seconds)
        self.patch(pacing, "sleep", lambda _: pauses.append(clock.advance(pause_seconds)))
        for part in paced_parts(range(items)):
            seen += part
            clock.advance(1.01 * WORK_SECONDS_MIN)
        self.assertEqual(list(range(items)), seen)
        return len(pauses)

    def test_writer_pauses_only_between_parts(self) -> None:
        for items, pauses in ((0, 0), (ITEMS_PER_PART, 0), (ITEMS_PER_PART + 1, 1), (9 * ITEMS_PER_PART, 8)):
            self.assertEqual(pauses, self.count_pauses(items, 0))

    def test_single_threaded_tool_never_pauses(self) -> None:
        self.assertEqual(0, self.count_pauses(9 * ITEMS_PER_PART, 0, threads=1))

    def test_writer_works_for_as_long_as_its_last_pause_took(self) -> None:
        self.assertEqual(4, self.count_pauses(200 * ITEMS_PER_PART, 50 * WORK_SECONDS_MIN))

    def test_checksum_pauses_while_it_confirms_that_a_batch_only_appends(self) -> None:
        events = []
        view = SimpleNamespace(range=lambda *bounds: events.append("search") or iter(()))
        self.patch(pacing, "active_count", lambda: 2)
        self.patch(pacing, "perf_counter", count().__next__)
        self.patch(pacing, "sleep", lambda _: events.append("pause"))
        checksummed._add_changes(Mock(), view, KEY, {b"%05d" % number: b"" for number in range(15_000)})
        self.assertEqual(3, events.count("search"))
        self.assertNotIn(("search", "search"), list(pairwise(events)))
