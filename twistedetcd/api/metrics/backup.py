"""The metrics of continuous backups, exported only with ``--backup-to``."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from twistedetcd.api.metrics.families import counter, gauge

if TYPE_CHECKING:
    from twistedetcd.backup.service import BackupService


class BackupMetricsCollector(Collector):
    """Collects the status of a `BackupService`."""

    def __init__(self, backups: BackupService) -> None:
        self._backup_service = backups

    def collect(self) -> Iterator[Metric]:
        status = self._backup_service.status()
        yield gauge(
            "twistedetcd_backup_last_success_timestamp_seconds",
            "Unix time of the last upload of entries or of a snapshot.",
            status.last_success_time,
        )
        yield gauge(
            "twistedetcd_backup_last_snapshot_timestamp_seconds",
            "Unix time of the newest verified snapshot; 0 if there is none.",
            status.last_snapshot_time,
        )
        yield gauge(
            "twistedetcd_backup_archive_lag_seconds",
            "Time since the last moment up to which the backup is known to be complete. It grows while "
            "entries wait for their upload, and while no quorum confirms that the member is up to date.",
            status.lag_seconds,
        )
        yield counter(
            "twistedetcd_backup_failures_total", "Failed or overdue backup operations.", status.failures
        )
        yield gauge(
            "twistedetcd_backup_encrypted",
            "1 if the member encrypts its uploads, otherwise 0.",
            int(self._backup_service.is_encrypted),
        )
