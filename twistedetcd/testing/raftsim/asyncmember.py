"""A member with asynchronous storage writes."""

from collections import deque
from collections.abc import Callable

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import APPEND_THREAD, APPLY_THREAD, NO_MEMBER, HardState, Message
from twistedetcd.testing.raftsim.disk import StorageWrite
from twistedetcd.testing.raftsim.member import Member
from twistedetcd.testing.raftsim.world import SharedState


class AsyncStorageMember(Member):
    """
    A member with independent FIFO append and apply threads, which sends Ready messages immediately.

    The append thread may batch several writes into one sync, and releases their responses after that sync.
    Responses to the member itself stay in order but may be delayed arbitrarily.
    """

    def __init__(self, id: int, shared_state: SharedState) -> None:
        super().__init__(id, shared_state)
        self._append_queue: deque[Message] = deque()
        self._unsynced_appends: deque[Message] = deque()
        self._apply_queue: deque[Message] = deque()
        self._undelivered_append_responses: deque[Message] = deque()
        """Responses from the append thread that Raft has not yet received."""
        self._undelivered_apply_responses: deque[Message] = deque()
        """Responses from the apply thread that Raft has not yet received."""

    def has_runnable_step(self) -> bool:
        """Return whether the member has Ready processing that can proceed now."""
        return self.node is not None and bool(self._runnable_ready_steps(self.node))

    def discard_pending_ready_steps(self) -> None:
        """Discard all pending Ready processing after a crash."""
        for queue in (
            self._append_queue,
            self._unsynced_appends,
            self._apply_queue,
            self._undelivered_append_responses,
            self._undelivered_apply_responses,
        ):
            queue.clear()

    def process_ready_step(self) -> None:
        """Perform one step of Ready processing."""
        node = self.node
        assert node is not None
        self._shared_state.random.choice(self._runnable_ready_steps(node))()

    def _runnable_ready_steps(self, node: RawNode) -> list[Callable[[], None]]:
        steps = [self._write_next_storage_append] if self._append_queue and not self.is_disk_stalled else []
        steps += [self._fsync_written_appends] if self._unsynced_appends and not self.is_disk_stalled else []
        steps += [self._apply_next_entry_batch] if self._apply_queue and not self.is_disk_stalled else []
        steps += (
            [self._deliver_append_response]
            if self._undelivered_append_responses and not self.is_withholding_storage_responses
            else []
        )
        steps += (
            [self._deliver_apply_response]
            if self._undelivered_apply_responses and not self.is_withholding_storage_responses
            else []
        )
        steps += [self._dispatch_ready_messages] if node.has_ready() else []
        return steps

    def _dispatch_ready_messages(self) -> None:
        ready = self.take_ready()
        for message in ready.messages:
            if message.to == APPEND_THREAD:
                self._append_queue.append(message)
            elif message.to == APPLY_THREAD:
                self._apply_queue.append(message)
            else:
                self.send(message)
        self.record_read_states(ready.read_states)

    def _write_next_storage_append(self) -> None:
        message = self._append_queue.popleft()
        state = HardState(message.term, message.vote, message.commit) if message.term else None
        self.disk.write(StorageWrite(message.snapshot, message.entries, state))
        self._unsynced_appends.append(message)

    def _fsync_written_appends(self) -> None:
        written = list(self._unsynced_appends)
        self._unsynced_appends.clear()
        if any(message.responses for message in written):
            self.sync()
        for message in written:
            if message.snapshot is not None:
                self.apply_committed_entries()
                self.install_snapshot(message.snapshot)
            for response in message.responses:
                if response.to == self.id:
                    self._undelivered_append_responses.append(response)
                else:
                    self.send(response)

    def _apply_next_entry_batch(self) -> None:
        message = self._apply_queue.popleft()
        for entry in message.entries:
            self.apply(entry)
        self._undelivered_apply_responses.extend(message.responses)

    def apply_committed_entries(self) -> None:
        """Apply all committed entries received from Raft so far."""
        while self._apply_queue:
            self._apply_next_entry_batch()

    def _deliver_append_response(self) -> None:
        self._deliver_storage_response(self._undelivered_append_responses.popleft())

    def _deliver_apply_response(self) -> None:
        self._deliver_storage_response(self._undelivered_apply_responses.popleft())

    def _deliver_storage_response(self, message: Message) -> None:
        assert message.sender != NO_MEMBER
        self.call_raft_and_check(lambda node: RawNode.step(node, message))
