"""A simulated state machine that checks each entry it applies against the cluster's committed log."""

from collections.abc import Callable

from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.confchange import ConfChanger
from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import ConfChange, ConfChangeV2, ConfState, Entry, Snapshot
from twistedetcd.testing.raftsim.disk import Disk, placeholder_snapshot_data
from twistedetcd.testing.raftsim.rules import Invariant, require_invariant
from twistedetcd.testing.raftsim.world import SharedState


class StateMachine:
    """
    One member's state machine.  After a crash it recovers to a randomly chosen applied index.

    Attributes:
        applied_index: The index of the last applied entry.
    """

    def __init__(self, id: int, shared_state: SharedState, disk: Disk) -> None:
        self._member_id, self._shared_state, self._disk = id, shared_state, disk
        self.applied_index = self._highest_applied_index = 0

    def start(self) -> ConfState:
        """
        Recover to the last snapshot, as etcd does, or to a random later index that was already applied.

        Returns:
            The configuration at the recovered index.
        """
        history, random = self._shared_state.history, self._shared_state.random
        low = self._disk.durable_storage.snapshot().index
        high = min(self._highest_applied_index, self._disk.durable_hard_state.commit)
        self.applied_index = low
        if high > low and high >= history.last_bootstrap_index and random.random() < 0.5:
            self.applied_index = random.randint(max(low, history.last_bootstrap_index), high)
        return history.configuration_at(self.applied_index) if self.applied_index else ConfState()

    def begin_applying_entry(self, entry: Entry) -> bool:
        """Check an entry before it is applied; return ``False`` if a snapshot already covers it."""
        if entry.index <= self.applied_index:
            return False
        satisfied = entry.index == self.applied_index + 1
        text = "member {} applied index {} directly after index {}"
        require_invariant(
            satisfied, Invariant.STATE_MACHINE_SAFETY, text, self._member_id, entry.index, self.applied_index
        )
        self._shared_state.history.check_applied_entry(self._member_id, entry)
        return True

    def finish_applying_entry(self, index: int) -> None:
        """Advance the state machine's applied index to ``index``."""
        self.applied_index, self._highest_applied_index = index, max(self._highest_applied_index, index)

    def record_configuration(self, index: int, configuration: ConfState) -> None:
        """Check the configuration that results from a membership change, and update the coverage counters."""
        before = self._shared_state.history.record_configuration(self._member_id, index, configuration)
        if before is not None:
            coverage = self._shared_state.coverage
            coverage["conf changes applied"] += before != configuration
            joint = (bool(before.voters_outgoing), bool(configuration.voters_outgoing))
            coverage["joint configurations entered"] += joint == (False, True)
            coverage["joint configurations left"] += joint == (True, False)

    def install_snapshot(self, snapshot: Snapshot) -> None:
        """Restore the state machine from a persisted snapshot."""
        self._shared_state.coverage["snapshots installed"] += 1
        text = "member {} installed snapshot {!r} at index {} with applied index {}"
        satisfied = (
            snapshot.data == placeholder_snapshot_data(snapshot.index) and snapshot.index > self.applied_index
        )
        fields = (self._member_id, snapshot.data, snapshot.index, self.applied_index)
        require_invariant(satisfied, Invariant.STATE_MACHINE_SAFETY, text, *fields)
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
        history = self._shared_state.history
        index = min(self.applied_index, self._disk.durable_hard_state.commit)
        if index <= history.last_bootstrap_index:
            return False
        return self._disk.compact(
            index, history.configuration_at(index), max(retained, index - reported_applied)
        )


def valid_conf_change_or_noop(
    raft: Raft, entry: Entry, on_invalid: Callable[[ConfChangeError], None]
) -> ConfChange | ConfChangeV2:
    """
    Return the entry's configuration change, or a no-op if it is invalid in the current configuration.

    The result is deterministic, because all members apply the entry under the same configuration.
    """
    change = decode_conf_change(entry)
    tracker = raft.tracker
    try:
        ConfChanger(tracker.configuration, tracker.members, 0, raft.empty_inflight_window).change(
            change.as_v2()
        )
    except ConfChangeError as error:
        on_invalid(error)
        return ConfChange()
    return change
