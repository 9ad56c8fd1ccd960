"""An operator who learns why a restore waits from the members' log alone, and follows its advice."""

from __future__ import annotations

import re
from collections.abc import Mapping
from sys import maxsize
from unittest.mock import patch

from twisted.logger import ILogObserver, LogEvent
from zope.interface import implementer

from twistedetcd.backup.restore_decision import LATEST, Reason
from twistedetcd.cli.utl import backup_source
from twistedetcd.cli.utl.backup_prune import prune_timelines
from twistedetcd.errors import BackupError
from twistedetcd.testing.simulation.auto.sites import Site

CAUSE_PATTERNS: Mapping[Reason, str] = {
    Reason.UNRECORDED: "cannot record the restore",
    Reason.REPLACED: "which the seeds replaced",
    Reason.RESTORED_TWICE: "another process has restored",
    Reason.POINTS_DIFFER: "this seed has --restore-if-empty",
    Reason.UNREACHABLE: "cannot restore from",
    Reason.SEVERAL_HISTORIES: "has several histories",
    Reason.NO_SNAPSHOT: "took writes, but has no verified snapshot",
    Reason.OTHER_BACKUPS: "has backups, but none|backup in .* has no verified snapshot",
    Reason.POINT_WITHOUT_BACKUP: "cannot be restored: .* has no backup",
    Reason.MOVED: "with another token or other seeds",
    Reason.POINT_UNAVAILABLE: "cannot be restored from the newest history",
    Reason.STILL_WRITTEN: "is still writing",
    Reason.NEWER_ELSEWHERE: "but the target of seed",
    Reason.DAMAGED: "to restore by hand",  # The cause is that of the file, so this must come last.
}


def recognize_cause(text: str) -> Reason | None:
    """Return the reason that a log line or a warning names."""
    return next((reason for reason, pattern in CAUSE_PATTERNS.items() if re.search(pattern, text)), None)


@implementer(ILogObserver)
class RestoreOperator:
    """
    Observes the log.

    Attributes:
        waits: The last text of each reason to wait that was logged since the operator has acted.
        wanted_point: The value that all seeds should have.
        wanted_cluster_id: Whose history to keep, if there are several.
        other_site: A site that the operator may shut down.
    """

    def __init__(self) -> None:
        self.waits: dict[Reason, str] = {}
        self.wanted_point, self.wanted_cluster_id = LATEST, 0
        self.other_site: Site | None = None

    def __call__(self, event: LogEvent) -> None:
        if "goal" in event and (reason := recognize_cause(event["reason"])):
            self.waits[reason] = event["reason"]

    def follow_advice(self, site: Site, text: str) -> None:
        """Do what a waiting member of a site has logged."""
        site.world.note("operator", f"reads: {text}")
        self.waits.clear()
        commands = [
            re.findall(r"--timeline=(\w+)", one)
            for one in re.findall("`(twistedetcdutl backup prune .*?)`", text)
        ]
        if "to lose those writes and restore its parent" in text:
            self._prune(site, commands[0])
        elif "or discard it with" in text:
            names = site.backups.storage.content_by_name
            wanted = {name.split("/")[2] for name in names if name.startswith(f"{self.wanted_cluster_id:x}/")}
            self._prune(site, [name for one in commands if wanted.isdisjoint(one) for name in one])
        elif "restart the seeds with the same value" in text or "change the flag" in text:
            site.request_point(self.wanted_point)
            site.restart()
        elif "give all seeds that target" in text or "check --backup-to" in text:
            site.backups.storage_by_machine.clear()
            site.restart()
        elif "to continue that history, move the data" in text:
            for machine in site.machines:
                if f" {machine.config.data_dir} " in text or machine.cluster_id:
                    machine.wipe()
        elif "stop it, or for a drill" in text and self.other_site is not None:
            self.other_site.shut_down()
        else:
            site.world.problem("operator", f"cannot follow the advice: {text}")

    def _prune(self, site: Site, timeline_ids: list[str]) -> None:
        def note(text: str) -> None:
            site.world.note("operator", text)

        with patch.object(backup_source, "open_target", lambda location: site.backups.storage):
            for name in timeline_ids:
                try:
                    # The operator has waited until the timeline counts as unused.
                    prune_timelines(
                        backup_source.BackupSource("/backups", name, note), maxsize, True, True, note
                    )
                except BackupError as error:
                    site.world.problem("operator", f"the advised command failed: {error}")
