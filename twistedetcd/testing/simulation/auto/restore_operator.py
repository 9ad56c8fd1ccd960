"""An operator who learns why a restore waits from the members' log alone, and follows its advice."""

import re
from collections.abc import Mapping

from twisted.logger import ILogObserver, LogEvent
from zope.interface import implementer

from twistedetcd.backup.restore_decision import LATEST, Reason
from twistedetcd.testing.simulation.auto.shell import find_commands, run_command
from twistedetcd.testing.simulation.auto.sites import Site

CAUSE_PATTERNS: Mapping[Reason, str] = {
    Reason.UNRECORDED: "cannot record the restore",
    Reason.REPLACED: "which (the seeds|an operator) replaced",
    Reason.RESTORED_TWICE: "another process has restored",
    Reason.POINTS_DIFFER: "this seed has --restore-if-empty",
    Reason.UNREACHABLE: "cannot restore from",
    Reason.UNLINKED_SNAPSHOT: "but lacks its segments",
    Reason.SEVERAL_HISTORIES: "several histories",
    Reason.MISSING_KEY: "is encrypted with the key",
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
        was_asked_for_flag: Whether a waiting seed has advised ``--restore-if-empty``.
        wanted_point: The value that all seeds should have.
        wanted_cluster_id: Whose history to keep, if there are several.
        key_file: The operator's own copy of the keys.
        other_site: A site that the operator may shut down.
    """

    def __init__(self) -> None:
        self.waits: dict[Reason, str] = {}
        self.was_asked_for_flag = False
        self.wanted_point, self.wanted_cluster_id = LATEST, 0
        self.key_file = ""
        self.other_site: Site | None = None

    def __call__(self, event: LogEvent) -> None:
        if "goal" in event and (reason := recognize_cause(event["reason"])):
            self.waits[reason] = event["reason"]
        elif "goal" in event and "restart the seeds with --restore-if-empty" in event["reason"]:
            self.was_asked_for_flag = True

    def follow_advice(self, site: Site, text: str) -> None:
        """Do what a waiting member of a site has logged."""
        site.world.note("operator", f"reads: {text}")
        self.waits.clear()
        commands, storage = find_commands(text), site.backups.storage
        if "to lose those writes and restore its parent" in text:
            run_command(site.machines[0], storage, commands[0])
        elif "restores the history that you keep" in text:
            prefix = f"{self.wanted_cluster_id:x}/"
            wanted = {name.split("/")[2] for name in storage.content_by_name if name.startswith(prefix)}
            for command in find_commands(run_command(site.machines[0], storage, commands[0])):
                if any(name in command for name in wanted):
                    run_command(site.machines[0], storage, command)
        elif "restart the seeds with the same value" in text or "change the flag" in text:
            site.request_point(self.wanted_point)
            site.restart()
        elif "with that key in --backup-key-file" in text:
            site.give_key_file(self.key_file)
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
