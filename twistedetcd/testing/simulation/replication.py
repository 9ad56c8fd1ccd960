"""Checks a member's bytes in flight and its retained log, without the server's own accounting of either."""

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.consensus import log_holds
from twistedetcd.server.consensus.catch_up_log import ENTRY_OVERHEAD_BYTES, CatchUpLog
from twistedetcd.server.messaging.snapshot_formats import decode_record_stream_notice
from twistedetcd.testing.simulation.process import MemberProcess

LOG_CHECK_INTERVAL_TICKS = 5
PROGRESS_GRACE_SECONDS = 2.0
"""How much longer than the server's timeout a silent member may keep its hold."""


@dataclass(slots=True)
class _Follower:
    """What a leader has sent to one member in one term."""

    term: int
    acknowledged_index: int = 0
    appends: deque[tuple[int, int]] = field(default_factory=deque)
    """The last index and the payload bytes of each append in flight."""


class ReplicationMonitor:
    """
    Observes one member process that is about to start, and reports a limit that it exceeds as a problem.

    Args:
        process: The process.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, process: MemberProcess, counts: Counter[str]) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._machine, self._member, self._counts = process.machine, process.assembly.member, counts
        log = self._member.node.raft.config.storage
        assert isinstance(log, CatchUpLog)
        self._log, self._limits = log, process.machine.world.catch_up_limits
        self._followers: dict[int, _Follower] = {}
        self._entry_bytes_by_index: dict[int, int] = {}
        self._tick_count = 0
        """Ticks at which the member could trim its log. Unlike a clock, this stops while it is paused."""
        self._heard_at_tick: dict[int, int] = {}
        self._acknowledged_indexes: dict[int, int] = {}
        """As of the last tick as leader. A deposed leader never trims by later acknowledgements."""
        self._previous_applied_index = 0
        self._was_over_limit = False
        process.peer_transport.on_sent.append(self._on_sent)
        process.peer_transport.on_received.append(self._on_received)
        self._member.apply_loop.on_committed.append(self._record_entry_sizes)
        self._member.node.on_tick.append(self._on_tick)
        log.on_loaded.append(lambda: counts.update(log_files_read=1))

    # Bytes in flight.

    def _on_sent(self, message: Message) -> None:
        if message.type is MessageType.SNAP:
            self._followers[message.to] = _Follower(message.term)
            is_stream = decode_record_stream_notice(message.context) is not None
            self._counts["record_streams" if is_stream else "bbolt_files"] += 1
        elif message.type is MessageType.APP and message.entries:
            self._check_append(message)

    def _check_append(self, message: Message) -> None:
        """Check that the window had space. Like raft, this takes entries that are sent again as lost."""
        follower = self._followers.get(message.to)
        if follower is None or follower.term != message.term:
            follower = self._followers[message.to] = _Follower(message.term)
        appends, window_bytes = follower.appends, self._limits.window_bytes
        if appends and appends[-1][0] != message.index:
            appends.clear()
        while appends and appends[0][0] <= follower.acknowledged_index:
            appends.popleft()
        in_flight_bytes = sum(size for _, size in appends)
        size = sum(len(entry.data) for entry in message.entries)
        if in_flight_bytes >= window_bytes:
            self._report(f"sent more with {in_flight_bytes} bytes in flight; the window is {window_bytes}")
        elif size > self._limits.message_bytes and len(message.entries) > 1:
            self._report(f"sent {size} bytes in one append; the limit is {self._limits.message_bytes}")
        self._counts["full_windows"] += in_flight_bytes + size >= window_bytes
        appends.append((message.entries[-1].index, size))

    def _on_received(self, message: Message) -> None:
        if self._member.node.is_leader:
            self._heard_at_tick[message.sender] = self._tick_count
        if message.type is MessageType.APP_RESP and not message.reject:
            follower = self._followers.get(message.sender)
            if follower is not None and follower.term == message.term:
                follower.acknowledged_index = max(follower.acknowledged_index, message.index)

    # The retained log.

    def _record_entry_sizes(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            self._entry_bytes_by_index[entry.index] = len(entry.data) + ENTRY_OVERHEAD_BYTES

    def _on_tick(self) -> None:
        member = self._member
        self._counts["throttled_ticks"] += member.defragmentation.is_outrun
        # The log is trimmed between Readys, so not while one waits for the disk or the apply loop.
        if member.node.wal_save_elapsed_ticks or member.apply_loop.is_blocked:
            return
        self._tick_count += 1
        if member.node.is_leader:
            self._acknowledged_indexes = {
                id: follower.acknowledged_index for id, follower in self._followers.items()
            }
        if self._tick_count % LOG_CHECK_INTERVAL_TICKS == 0:
            excess = self._describe_excess_log(self._previous_applied_index)
            if excess and self._was_over_limit:
                self._report(excess)
            self._was_over_limit, self._previous_applied_index = bool(excess), member.node.applied_index

    def _describe_excess_log(self, last_index: int) -> str:
        """Return which limit the entries up to ``last_index`` exceed, or an empty string."""
        limits = self._limits
        memory_bytes = self._sum_entry_bytes(self._log.memory.first_index(), last_index)
        if memory_bytes > limits.memory_bytes:
            return f"retains {memory_bytes} bytes of log in memory; the limit is {limits.memory_bytes}"
        total_bytes = self._sum_entry_bytes(self._log.first_index(), last_index)
        is_explicit = self._machine.config.has_explicit_catchup_entries
        bytes_max = max(limits.memory_bytes, 0 if is_explicit else limits.absent_member_bytes)
        if total_bytes > bytes_max and not self._has_active_follower_behind(last_index):
            return f"retains {total_bytes} bytes of log for absent members; the limit is {bytes_max}"
        return ""

    def _sum_entry_bytes(self, first_index: int, last_index: int) -> int:
        sizes = self._entry_bytes_by_index
        return sum(sizes.get(index, 0) for index in range(first_index, last_index + 1))

    def _has_active_follower_behind(self, index: int) -> bool:
        timeout_seconds = log_holds.PROGRESS_TIMEOUT_SECONDS + PROGRESS_GRACE_SECONDS
        timeout_ticks = timeout_seconds * 1000 / self._machine.config.heartbeat_interval_ms
        return any(
            self._tick_count - tick < timeout_ticks and self._acknowledged_indexes.get(member, 0) < index
            for member, tick in self._heard_at_tick.items()
        )

    def _report(self, text: str) -> None:
        self._machine.world.problem(self._machine.name, text)
