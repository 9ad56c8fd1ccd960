"""A simulated member with synchronous storage writes."""

from collections import deque
from collections.abc import Callable

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import Entry, EntryType, Ready, Role
from twistedetcd.testing.raftsim.disk import StorageWrite
from twistedetcd.testing.raftsim.member import Member
from twistedetcd.testing.raftsim.world import SharedState


class SyncMember(Member):
    """
    A member that handles one Ready at a time: write, sync if required, send, advance.

    A leader may send before writing.  Committed entries are applied in order after an arbitrary delay, except
    that membership changes are applied before advancing.
    """

    def __init__(self, id: int, shared_state: SharedState) -> None:
        super().__init__(id, shared_state)
        self._pending_ready_steps: deque[Callable[[Ready], None]] = deque()
        self._current_ready: Ready | None = None
        self._apply_queue: deque[Entry] = deque()
        self._steps_needing_disk = (
            self._write_ready_to_disk,
            self._sync_disk,
            self._apply_entries_before_advance,
        )

    def has_runnable_step(self) -> bool:
        """Return whether the member has Ready processing that can proceed now."""
        return self.node is not None and (self._can_apply_entries() or self._can_process_ready(self.node))

    def _can_apply_entries(self) -> bool:
        return bool(self._apply_queue) and not self.is_disk_stalled

    def _can_process_ready(self, node: RawNode) -> bool:
        if self._pending_ready_steps:
            return not (self.is_disk_stalled and self._pending_ready_steps[0] in self._steps_needing_disk)
        return node.has_ready()

    def discard_pending_ready_steps(self) -> None:
        """Discard all pending Ready processing after a crash."""
        self._pending_ready_steps.clear()
        self._apply_queue.clear()
        self._current_ready = None

    def process_ready_step(self) -> None:
        """Perform one step of Ready processing."""
        node = self.node
        assert node is not None
        can_process = self._can_process_ready(node)
        if self._can_apply_entries() and (not can_process or self._shared_state.random.random() < 0.3):
            self.apply(self._apply_queue.popleft())
        elif self._current_ready is not None:
            self._pending_ready_steps.popleft()(self._current_ready)
        elif can_process:
            self._begin_processing_ready(node)

    def _begin_processing_ready(self, node: RawNode) -> None:
        is_leader = node.role is Role.LEADER
        self._current_ready = ready = self.take_ready()
        steps = [self._write_ready_to_disk, self._sync_disk]
        send_position = self._shared_state.random.randint(0, 2) if is_leader else 2
        steps.insert(send_position, self._send_messages)
        if any(entry.type != EntryType.NORMAL for entry in ready.committed):
            steps.append(self._apply_entries_before_advance)
        self._pending_ready_steps.extend([*steps, self._advance_raft])
        self._apply_queue.extend(ready.committed)

    def _write_ready_to_disk(self, ready: Ready) -> None:
        if ready.snapshot is not None or ready.entries or ready.hard_state is not None:
            self.disk.write(StorageWrite(ready.snapshot, ready.entries, ready.hard_state))

    def _sync_disk(self, ready: Ready) -> None:
        if ready.must_sync or ready.snapshot is not None:
            self.sync()
        if ready.snapshot is not None:
            self.apply_committed_entries()
            self.install_snapshot(ready.snapshot)

    def _send_messages(self, ready: Ready) -> None:
        for message in ready.messages:
            self.send(message)
        self.record_read_states(ready.read_states)

    def _apply_entries_before_advance(self, ready: Ready) -> None:
        self.apply_committed_entries()

    def apply_committed_entries(self) -> None:
        """Apply all committed entries received from Raft so far."""
        while self._apply_queue:
            self.apply(self._apply_queue.popleft())

    def _advance_raft(self, ready: Ready) -> None:
        self._current_ready = None
        self.call_raft_and_check(RawNode.advance)
