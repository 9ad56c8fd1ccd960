"""A simulated state machine that checks each entry it applies against the cluster's committed log."""

from __future__ import annotations

from collections.abc import Callable

from twistedetcd.raft.changebytes import decode_change
from twistedetcd.raft.confchange import ConfChanger
from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import ConfChange, ConfChangeV2, ConfState, Entry, Snapshot
from twistedetcd.testing.raftsim.disk import Disk, snapshot_data
from twistedetcd.testing.raftsim.rules import Invariant, require
from twistedetcd.testing.raftsim.world import World


class StateMachine:
    """
    One member's state machine.  After a crash it recovers to a randomly chosen applied index.

    Attributes:
        applied: The index of the last applied entry.
    """

    def __init__(self, id: int, world: World, disk: Disk) -> None:
        self._id, self._world, self._disk = id, world, disk
        self.applied = self._highest_applied_index = 0

    def start(self) -> ConfState:
        """
        Recover to the last snapshot, as etcd does, or to a random later index that was already applied.

        Returns:
            The configuration at the recovered index.
        """
        history, random = self._world.history, self._world.random
        low = self._disk.durable_storage.snapshot().index
        high = min(self._highest_applied_index, self._disk.state.commit)
        self.applied = low
        if high > low and high >= history.bootstrap_index and random.random() < 0.5:
            self.applied = random.randint(max(low, history.bootstrap_index), high)
        return history.configuration_at(self.applied) if self.applied else ConfState()

    def begin_applying_entry(self, entry: Entry) -> bool:
        """Check an entry before it is applied; return ``False`` if a snapshot already covers it."""
        if entry.index <= self.applied:
            return False
        satisfied = entry.index == self.applied + 1
        text = "member {} applied index {} directly after index {}"
        require(satisfied, Invariant.STATE_MACHINE_SAFETY, text, self._id, entry.index, self.applied)
        self._world.history.check_applied_entry(self._id, entry)
        return True

    def finish_applying_entry(self, index: int) -> None:
        """Advance the state machine's applied index to ``index``."""
        self.applied, self._highest_applied_index = index, max(self._highest_applied_index, index)

    def record_configuration(self, index: int, configuration: ConfState) -> None:
        """Check the configuration that results from a membership change, and update the coverage counters."""
        before = self._world.history.record_configuration(self._id, index, configuration)
        if before is not None:
            coverage = self._world.coverage
            coverage["conf changes applied"] += before != configuration
            joint = (bool(before.voters_outgoing), bool(configuration.voters_outgoing))
            coverage["joint configurations entered"] += joint == (False, True)
            coverage["joint configurations left"] += joint == (True, False)

    def install_snapshot(self, snapshot: Snapshot) -> None:
        """Restore the state machine from a persisted snapshot."""
        self._world.coverage["snapshots installed"] += 1
        text = "member {} installed snapshot {!r} at index {} with applied index {}"
        satisfied = snapshot.data == snapshot_data(snapshot.index) and snapshot.index > self.applied
        fields = (self._id, snapshot.data, snapshot.index, self.applied)
        require(satisfied, Invariant.STATE_MACHINE_SAFETY, text, *fields)
        self.finish_applying_entry(snapshot.index)

    def compact(self, retained: int, reported_applied: int) -> bool:
        """
        Snapshot the state machine and compact the log.

        Args:
            retained: Number of entries to retain for slow followers.
            reported_applied: The applied index reported to Raft, which may still read later entries.

        Returns:
            Whether a new snapshot was created.
        """
        history = self._world.history
        index = min(self.applied, self._disk.state.commit)
        if index <= history.bootstrap_index:
            return False
        return self._disk.compact(
            index, history.configuration_at(index), max(retained, index - reported_applied)
        )


def validated_conf_change(
    raft: Raft, entry: Entry, on_invalid: Callable[[ConfChangeError], None]
) -> ConfChange | ConfChangeV2:
    """
    Return the entry's configuration change, or a no-op if it is invalid in the current configuration.

    The result is deterministic, because all members apply the entry under the same configuration.
    """
    change = decode_change(entry)
    tracker = raft.tracker
    try:
        ConfChanger(tracker.configuration, tracker.members, 0, raft.inflights_template).change(change.as_v2())
    except ConfChangeError as error:
        on_invalid(error)
        return ConfChange()
    return change
