"""What a whole member reports to supervisors and monitoring."""

from twisted.logger import capturedLogs, formatEvent

from tests.test_service import ServiceCase
from twistedetcd.api.metrics import Metrics

READY_LINES = ("published local member", "enabled capabilities for version", "ready to serve client requests")


class ReportingTests(ServiceCase):
    """Log lines and metrics."""

    async def test_ready_lines(self):
        """Every start logs each line that supervisors wait for, once."""
        for _ in range(2):
            with capturedLogs() as events:
                etcd = await self.started()
                await etcd.stopService()
            log = "\n".join(map(formatEvent, events))
            self.assertEqual([1, 1, 1], [log.count(line) for line in READY_LINES])

    async def test_defragmentation(self):
        """The metrics show a defragmentation while it runs, and count it afterwards."""
        member = (await self.started()).member
        metrics = Metrics(member)
        defragmenting = member.defragmentation.run()
        self.assertIn(b"etcd_disk_defrag_inflight 1\n", metrics.text())
        await defragmenting
        self.assertIn(b"etcd_disk_defrag_inflight 0\n", metrics.text())
        self.assertIn(b"etcd_disk_backend_defrag_duration_seconds_count 1\n", metrics.text())
