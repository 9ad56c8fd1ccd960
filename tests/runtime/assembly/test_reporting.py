"""What a whole member reports to supervisors and monitoring."""

from twisted.logger import formatEvent

from tests.logs import captured_logs
from tests.service.support import ServiceCase
from tests.tiers import extended
from twistedetcd.api.metrics import Metrics

READY_LINES = ("published local member", "enabled capabilities for version", "ready to serve client requests")


class ReportingTests(ServiceCase):
    """Log lines and metrics."""

    async def test_every_start_logs_the_messages_that_announce_readiness_exactly_once(self):
        """Supervisors wait for these lines."""
        for _ in range(2):
            with captured_logs() as events:
                etcd = await self.started()
                await etcd.stopService()
            log = "\n".join(map(formatEvent, events))
            self.assertEqual([1, 1, 1], [log.count(line) for line in READY_LINES])

    @extended
    async def test_metrics_show_defragmentation_in_flight_and_count_it_afterwards(self):
        member = (await self.started()).member
        metrics = Metrics(member)
        defragmenting = member.defragmentation.run()
        self.assertIn(b"etcd_disk_defrag_inflight 1\n", metrics.text())
        await defragmenting
        self.assertIn(b"etcd_disk_defrag_inflight 0\n", metrics.text())
        self.assertIn(b"etcd_disk_backend_defrag_duration_seconds_count 1\n", metrics.text())
