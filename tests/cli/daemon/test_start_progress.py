"""What counts as progress during a start."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.start_progress import Usage, has_progressed, monitor_progress


class ProgressTests(SynchronousTestCase):
    def test_computing_and_disk_io_are_progress_but_waiting_is_not(self) -> None:
        for activity, usage, expected in (
            ("hung disk", Usage(cpu_seconds=0, disk_bytes=0), False),
            ("elections without a quorum", Usage(cpu_seconds=0.2, disk_bytes=200_000), False),
            ("indexing on a busy machine", Usage(cpu_seconds=1, disk_bytes=0), True),
            ("100 random reads per second", Usage(cpu_seconds=0.1, disk_bytes=1000 * 4096), True),
        ):
            self.assertEqual(expected, has_progressed(Usage(0, 0), usage, seconds=10), activity)

    def test_progress_is_reported_early_then_regularly_and_not_after_the_work_stops(self) -> None:
        clock = Clock()
        reported_at: list[float] = []

        def wait(seconds: float) -> bool:
            clock.advance(seconds)
            return clock.seconds() > 200

        monitor_progress(
            lambda: reported_at.append(clock.seconds()), wait, lambda: Usage(min(clock.seconds(), 40), 0)
        )
        self.assertEqual([0.5, 1.5, 3.5, 7.5, 15.5, 25.5, 35.5, 45.5], reported_at)
