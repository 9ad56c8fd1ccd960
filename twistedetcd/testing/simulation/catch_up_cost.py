"""The invariant that a member catches up in a time, and with bytes, proportional to what it lacks."""

from twistedetcd.raft.types import MessageType
from twistedetcd.server.consensus.catch_up_log import CatchUpLimits
from twistedetcd.testing.packets import Packet

ENTRY_BYTES_FACTOR = 1.5
"""How much a member may receive for each byte of entries that it lacks."""
SECONDS_FACTOR = 2.0
"""How much longer than its link needs a member may take. Heartbeats and message headers share the link."""
FIXED_SECONDS = 5.0
"""Covers the start of the process, the probes, and an election that the returning member may cause."""
_ENTRY_HEADER_BYTES = 10  # its term, index and length in a message


class CatchUpCost:
    """
    Adds up what arrives at one member while it catches up.

    Args:
        limits: The replication limits of the members.
        held_index: The member had applied the entries up to this index.

    Attributes:
        snapshot_count: How many snapshot transfers have begun.
        leader_count: One, plus the intended transfers of leadership. Each leader may send its own snapshot.
    """

    def __init__(self, limits: CatchUpLimits, held_index: int) -> None:
        self._limits, self._held_index = limits, held_index
        self.snapshot_count, self.leader_count = 0, 1
        self._snapshot_bytes = self._snapshot_packet_count = 0
        self._received_entry_bytes = 0
        self._lacked_bytes_by_index: dict[int, int] = {}
        self._terms: set[int] = set()

    def record(self, packet: Packet) -> None:
        """Count a packet that has arrived at the member."""
        # Not counted when sent: the transport refuses to start a transfer while an earlier one, whose
        # confirmation was lost in a fault, waits for its timeout.
        self.snapshot_count += packet.kind == "image begins"
        if packet.kind.startswith("image"):
            self._snapshot_bytes += len(packet.body)
            self._snapshot_packet_count += 1
        elif (message := packet.message) is not None and message.type is MessageType.APP:
            self._terms.add(message.term)
            for entry in message.entries:
                size = len(entry.data) + _ENTRY_HEADER_BYTES
                self._received_entry_bytes += size
                if entry.index > self._held_index:
                    self._lacked_bytes_by_index[entry.index] = size

    def describe_excess(
        self, seconds: float, round_trip_seconds: float, bytes_per_second: float
    ) -> list[str]:
        """Return the limits that a catch-up of this duration, on such a link, has exceeded."""
        limits, lacked_bytes, excess = self._limits, sum(self._lacked_bytes_by_index.values()), []
        if self.snapshot_count > self.leader_count:
            excess.append(f"needed {self.snapshot_count} snapshots to catch up on a slow link")
        # Each leader may resend one window, after a late report that the member was unreachable.
        resent_bytes = len(self._terms) * (limits.window_bytes + limits.message_bytes)
        if self._received_entry_bytes > ENTRY_BYTES_FACTOR * lacked_bytes + resent_bytes:
            excess.append(
                f"received {self._received_entry_bytes} bytes of entries, but lacked {lacked_bytes}"
            )
        # Each window of entries, and each packet of a snapshot, also waits one round trip for its answer.
        link_seconds = (lacked_bytes + self._snapshot_bytes) / bytes_per_second
        link_seconds += (
            lacked_bytes / limits.window_bytes + self._snapshot_packet_count
        ) * round_trip_seconds
        if seconds > FIXED_SECONDS + SECONDS_FACTOR * link_seconds:
            excess.append(
                f"took {seconds:.1f} s to catch up on what its link carries in {link_seconds:.1f} s"
            )
        return excess
