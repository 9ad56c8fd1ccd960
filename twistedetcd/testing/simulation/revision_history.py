"""
Record the key changes that members apply, and check that they agree.

A revision that differs between members or across a restart is reported immediately. So is a member that
begins to serve clients without the revisions that were applied before it started.
"""

from collections.abc import Sequence
from typing import Any

from zope.interface import implementer

from twistedetcd.interfaces import IWatchReceiver
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.testing.checks import Change, Witness
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.world import World


class RevisionHistory:
    """
    The history of every revision applied in the cluster.

    Args:
        world: The world whose members report them.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._changes_by_revision: dict[int, Change] = {}
        self._revision_at_start: dict[MemberProcess, int] = {}
        world.on_ready.append(self._check_caught_up)

    @property
    def revision(self) -> int:
        """The last revision that any member has reported."""
        return len(self._changes_by_revision) + 1

    def change_at(self, revision: int) -> Change | None:
        """Return the change of a revision, if a member has reported it."""
        return self._changes_by_revision.get(revision)

    def witness(self) -> Witness:
        """
        Return the cluster's history of committed changes, for the consistency checks.

        Raises:
            ValueError: No member has reported some revision.
        """
        return Witness(
            [self._changes_by_revision[revision] for revision in sorted(self._changes_by_revision)]
        )

    def follow(self, process: MemberProcess) -> None:
        """Record the changes of a member that is about to start."""
        assert process.assembly is not None, "the member must be initialized"
        # A member can stop with revisions in its store whose events it has yet to deliver.
        stored = process.assembly.member.store.revision
        reported = max(self._changes_by_revision, default=stored)
        ChangeListener(self, process, min(stored, reported) + 1)
        starting = {other: at for other, at in self._revision_at_start.items() if not other.has_exited}
        self._revision_at_start = {**starting, process: self.revision}

    def _check_caught_up(self, process: MemberProcess) -> None:
        assert process.assembly is not None, "a serving member must be initialized"
        revision, required = process.assembly.member.store.revision, self._revision_at_start.pop(process, 0)
        if revision < required:
            text = f"ready while behind: at revision {revision}, but {required} was applied before it started"
            self._world.problem(process.machine.name, text)

    def record_events(self, member_name: str, events: Sequence[bytes]) -> None:
        """Record a member's watch events and report any revision that differs from earlier reports."""
        by_revision: dict[int, list[Event]] = {}
        for data in events:
            event = Event.FromString(data)
            by_revision.setdefault(event.kv.mod_revision, []).append(event)
        for revision, changed in by_revision.items():
            known = self._changes_by_revision.get(revision)
            if known is None:
                self._changes_by_revision[revision] = Change(revision, changed, self._world.clock.seconds())
            elif known.events != changed:
                text = (
                    f"revision {revision} is {_format_events(changed)} here, "
                    f"and {_format_events(known.events)} elsewhere"
                )
                self._world.problem(member_name, text)


@implementer(IWatchReceiver)
class ChangeListener:
    """An internal watch on all keys that reports one member process's changes to the `RevisionHistory`."""

    ready = True

    def __init__(
        self, revision_history: RevisionHistory, process: MemberProcess, start_revision: int
    ) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._revision_history = revision_history
        self._member_process = process
        self._watches = process.assembly.member.watches
        self._watches.watch(b"\0", b"", self, start_revision)

    def changed(self, watches: Sequence[Any], batch: Any) -> Sequence[Any]:
        """Record a batch of watch events, unless the member has crashed."""
        if not self._member_process.has_exited:
            self._revision_history.record_events(self._member_process.machine.name, batch.events)
        return ()

    def compacted(self, watch: Any, compact_revision: int) -> None:
        """Resume the watch at the compact revision; other members have reported the missed events."""
        self._watches.watch(b"\0", b"", self, compact_revision)


def _format_events(events: Sequence[Event]) -> str:
    return ", ".join(
        f"{Event.EventType.Name(event.type)} {event.kv.key!r} {event.kv.value[:20]!r}" for event in events
    )
