"""
A seeded in-memory network that drops, delays, duplicates and reorders packets, and can be partitioned.

Packets carry plain bytes, so members never share objects.  Faults are configured per direction, and a
scripted scenario can hold and release individual packets.  Members attach through
`twistedetcd.testing.peers.SimulatedTransport`.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Protocol

from twistedetcd.raft.types import MessageType
from twistedetcd.testing.clock import SimulatedClock, soon
from twistedetcd.testing.packets import Lane, Packet
from twistedetcd.testing.peers import SimulatedTransport
from twistedetcd.util.call_heap import Timers

__all__ = ["HeldPacketQueue", "LinkFaults", "MemberNetworkCallbacks", "SimulatedNetwork", "SiteLink"]

LANE_IN_FLIGHT_PACKETS_MAX = 4096
"""Maximum packets in flight per lane; further packets are dropped."""

LANE_IN_FLIGHT_BYTES_MAX = 32 * 1024 * 1024
"""Maximum bytes in flight per lane; further packets are dropped."""

LOSS_NOTIFICATION_DELAY_SECONDS = 0.2
"""Delay before a sender is notified of a lost packet."""

REORDER_DELAY_SECONDS = 0.05
"""Maximum extra delay of a reordered packet."""

RETRANSMIT_DELAY_SECONDS = 0.2
"""Retransmission delay in `Lane.STREAM`, where packet loss causes a delay instead of a drop."""

LINK_QUEUE_SECONDS_MAX = 0.1
"""
How long a packet in `Lane.URGENT` waits behind those of other lanes.  Real lanes are TCP connections, which
share a router's short queue; the rest of a backlog waits in its own connection's buffers.
"""

_NEVER_DUPLICATED_MESSAGE_TYPES = frozenset(
    {MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER}
)


@dataclass(frozen=True, slots=True)
class LinkFaults:
    """
    Latency, bandwidth and fault rates for one direction of a link.

    Attributes:
        latency_seconds: Minimum and maximum one-way latency.
        drop: Probability that a packet is lost.
        duplicate: Probability that a Raft message arrives twice, for types where Raft tolerates that.
        reorder: Probability that a packet is overtaken by later ones.
        bytes_per_second: Bandwidth, which all lanes share.
    """

    latency_seconds: tuple[float, float] = (0.0003, 0.002)
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    bytes_per_second: float = 100e6


@dataclass(frozen=True, slots=True)
class SiteLink:
    """
    The distance between two sites, which applies to each pair of their members, in addition to any faults.

    Attributes:
        latency_seconds: The one-way latency.
        bytes_per_second: The bandwidth in each direction.
    """

    latency_seconds: float = 0.0
    bytes_per_second: float = inf


_WITHIN_A_SITE = SiteLink()


class MemberNetworkCallbacks(Protocol):
    """The callbacks through which the network notifies an attached member."""

    clock: Timers

    def arrived(self, packet: Packet) -> None:
        """Handle an incoming packet; runs on the receiving member's clock."""

    def lost(self, member: int) -> None:
        """Handle the loss of a packet sent to ``member``; runs on the sender's clock."""

    def closed(self, member: int) -> None:
        """Handle the closing of the connections to a peer; runs on the local member's clock."""


class HeldPacketQueue:
    """Packets that are held back until they are released."""

    def __init__(self, network: SimulatedNetwork, wanted: Callable[[Packet], bool]) -> None:
        self._network = network
        self.wanted = wanted
        self.held: list[Packet] = []

    def release(self, count: int | None = None) -> None:
        """Forward the first ``count`` held packets (default: all); later matches are still held."""
        count = len(self.held) if count is None else count
        released, self.held = self.held[:count], self.held[count:]
        for packet in released:
            self._network.send_bypassing_holds(packet)

    def drop(self) -> None:
        """Discard the held packets."""
        self.held.clear()

    def end(self) -> None:
        """Stop holding back matching packets, and forward those held so far."""
        self._network.packet_holds.remove(self)
        self.release()


class _LaneInFlightTotals:
    """In-flight accounting for one lane in one direction."""

    __slots__ = ("in_flight_bytes", "in_flight_packet_count", "last_arrival_time")

    def __init__(self) -> None:
        self.in_flight_packet_count = 0
        self.in_flight_bytes = 0
        self.last_arrival_time = 0.0


class SimulatedNetwork:
    """
    A packet network between simulated members, with fault injection.

    Args:
        clock: The global clock.
        random: Source of randomness for faults and latency.

    Attributes:
        faults: Default faults for directions not configured with `set_faults`.
        packet_holds: Active holds; the first that matches a packet captures it.
        packet_delays: Functions that return how many seconds longer a packet takes; the longest applies.
            Later packets in its lane wait for it, and it is lost if its connection closes first.
        delayed_until: When the last `silence` ends, or the last packet arrives that those functions delayed.
        arrived: Number of delivered packets, by kind.
        dns_delay_seconds: Simulated DNS delay: traffic to and from a member waits this long after it starts.
        packet_trace_hook: Tracing hook, called with each sent packet and its outcome.
        site_by_member: The name of each member's site; see `connect_sites`.
    """

    def __init__(self, clock: SimulatedClock, random: Random) -> None:
        self.clock = clock
        self.faults = LinkFaults()
        self.packet_holds: list[HeldPacketQueue] = []
        self.packet_delays: list[Callable[[Packet], float]] = []
        self.delayed_until = 0.0
        self.dns_delay_seconds = 0.0
        self.packet_trace_hook: Callable[[Packet, str], None] | None = None
        self.arrived = Counter[str]()
        self.site_by_member: dict[int, str] = {}
        self._random = random
        self._last_rpc_id = 0
        self._links_by_sites: dict[tuple[str | None, str | None], SiteLink] = {}
        self._link_idle_at: dict[tuple[int, int], float] = {}
        """Time at which each direction has sent the packets of all its lanes."""
        self._attached_members: dict[int, MemberNetworkCallbacks] = {}
        self._faults_by_direction: dict[tuple[int, int], LinkFaults] = {}
        self._blocked_directions: set[tuple[int, int]] = set()
        self._sends_delayed_until: dict[int, float] = {}
        """Time until which each member's outgoing packets are delayed."""
        self._dns_resolved_at: dict[int, float] = {}
        """Time at which each member's name starts to resolve."""
        self._in_flight_by_lane: dict[tuple[int, int, Lane], _LaneInFlightTotals] = {}

    def next_rpc_id(self) -> int:
        """Return an ID that no process has used, so that a late answer cannot reach a restarted member."""
        self._last_rpc_id += 1
        return self._last_rpc_id

    def transport(self, member: int, clock: Timers | None = None) -> SimulatedTransport:
        """
        Return a new transport for one run of a member, from start to stop.

        Args:
            member: The member's id.
            clock: The clock that runs the transport's callbacks; defaults to the global clock.
        """
        return SimulatedTransport(self, member, self.clock if clock is None else clock)

    def attach(self, member: int, end: MemberNetworkCallbacks) -> None:
        """Attach a member to the network so that it receives packets."""
        self._attached_members[member] = end
        self._dns_resolved_at[member] = self.clock.seconds() + self.dns_delay_seconds

    def detach(self, member: int, end: MemberNetworkCallbacks) -> None:
        """
        Detach a member, dropping all packets in flight to or from it.

        Members that it can reach are notified immediately that its connections have closed.
        """
        if self._attached_members.get(member) is end:
            del self._attached_members[member]
            for sender, to, lane in list(self._in_flight_by_lane):
                if member in (sender, to):
                    del self._in_flight_by_lane[sender, to, lane]
                    self._link_idle_at.pop((sender, to), None)
            for other, other_end in list(self._attached_members.items()):
                if (member, other) not in self._blocked_directions:
                    soon(other_end.clock, other_end.closed, member)

    # Distance.

    def connect_sites(self, one: str, other: str, link: SiteLink) -> None:
        """Set the link between two sites, in both directions.  `heal` does not remove it."""
        self._links_by_sites[one, other] = self._links_by_sites[other, one] = link

    def site_link(self, sender: int, to: int) -> SiteLink:
        """Return the link between two members' sites, which adds nothing if they are at the same one."""
        sites = self.site_by_member.get(sender), self.site_by_member.get(to)
        return self._links_by_sites.get(sites, _WITHIN_A_SITE)

    # Fault injection.

    def set_faults(self, sender: int, to: int, faults: LinkFaults) -> None:
        """Set the faults for packets from ``sender`` to ``to``."""
        self._faults_by_direction[sender, to] = faults

    def cut(self, sender: int, to: int) -> None:
        """Drop all packets from ``sender`` to ``to``."""
        self._blocked_directions.add((sender, to))

    def reset(self, sender: int, to: int) -> None:
        """Close the connections from ``sender`` to ``to``, which loses only the packets in flight."""
        for lane in Lane:
            self._in_flight_by_lane.pop((sender, to, lane), None)
        self._link_idle_at.pop((sender, to), None)
        if (end := self._attached_members.get(sender)) is not None:
            soon(end.clock, end.closed, to)

    def is_cut(self, sender: int, to: int) -> bool:
        """Return whether all packets from ``sender`` to ``to`` are dropped."""
        return (sender, to) in self._blocked_directions

    def copy_partitions(self, member: int, successor: int) -> None:
        """Cut a new member off from whatever the previous member on its machine is cut off from."""
        for sender, to in list(self._blocked_directions):
            self.cut(successor if sender == member else sender, successor if to == member else to)

    def silence(self, member: int, seconds: float) -> None:
        """Delay a member's outgoing packets until ``seconds`` from now, keeping its connections open."""
        self._sends_delayed_until[member] = until = self.clock.seconds() + seconds
        self.delayed_until = max(self.delayed_until, until)

    def partition(self, inside: Iterable[int], outside: Iterable[int], ways: str = "both") -> None:
        """
        Partition one group of members from another.

        Args:
            inside: The members to isolate.
            outside: The members to isolate them from.
            ways: Which traffic to drop, as seen from ``inside``: ``both``, ``in`` or ``out``.
        """
        outside = list(outside)
        for member_id in inside:
            for other in outside:
                if ways != "in":
                    self.cut(member_id, other)
                if ways != "out":
                    self.cut(other, member_id)

    def heal(self) -> None:
        """Remove partitions and per-direction faults; default faults, delays and holds remain."""
        self._blocked_directions.clear()
        self._faults_by_direction.clear()

    def hold(self, wanted: Callable[[Packet], bool]) -> HeldPacketQueue:
        """Start holding back the packets that match the predicate ``wanted``."""
        hold = HeldPacketQueue(self, wanted)
        self.packet_holds.append(hold)
        return hold

    # Delivery.

    def send(self, packet: Packet) -> bool:
        """Send a packet; return false if its lane is full."""
        for hold in self.packet_holds:
            if hold.wanted(packet):
                hold.held.append(packet)
                self._trace_packet(packet, "held")
                return True
        return self.send_bypassing_holds(packet)

    def send_bypassing_holds(self, packet: Packet) -> bool:
        """Send a packet, bypassing all holds; return false if its lane is full."""
        key = packet[:3]
        usage = self._in_flight_by_lane.get(key)
        if usage is None:
            usage = self._in_flight_by_lane[key] = _LaneInFlightTotals()
        if (
            usage.in_flight_packet_count >= LANE_IN_FLIGHT_PACKETS_MAX
            or usage.in_flight_bytes + len(packet.body) > LANE_IN_FLIGHT_BYTES_MAX
        ):
            self._trace_packet(packet, "no room")
            return False
        random, faults = self._random, self._faults_by_direction.get(packet[:2], self.faults)
        extra_delay = 0.0
        if packet[:2] in self._blocked_directions or (faults.drop and random.random() < faults.drop):
            if packet[:2] in self._blocked_directions or packet.lane != Lane.STREAM:
                self._drop_packet_and_notify(packet)
                return True
            extra_delay = RETRANSMIT_DELAY_SECONDS
        self._schedule_arrival(packet, usage, faults, extra_delay)
        if faults.duplicate and random.random() < faults.duplicate and _is_safe_to_duplicate(packet):
            self._schedule_arrival(packet, usage, faults, random.random())
        return True

    def _schedule_arrival(
        self, packet: Packet, usage: _LaneInFlightTotals, faults: LinkFaults, extra_delay: float
    ) -> None:
        random = self._random
        min_latency, max_latency = faults.latency_seconds
        now = self.clock.seconds()
        begin = max(
            now,
            self._sends_delayed_until.get(packet.sender, now),
            self._dns_resolved_at.get(packet.sender, now),
            self._dns_resolved_at.get(packet.to, now),
        )
        link = self.site_link(packet.sender, packet.to)
        send_seconds = len(packet.body) / min(faults.bytes_per_second, link.bytes_per_second)
        arrival = self._reserve_link(packet, begin, send_seconds) + link.latency_seconds + extra_delay
        arrival += min_latency + (max_latency - min_latency) * random.random()
        if self.packet_delays and (seconds := max(delay(packet) for delay in self.packet_delays)):
            arrival += seconds
            self.delayed_until = max(self.delayed_until, arrival)
        if faults.reorder and packet.lane != Lane.STREAM and random.random() < faults.reorder:
            arrival += REORDER_DELAY_SECONDS * random.random()
        else:
            arrival = max(arrival, usage.last_arrival_time) + send_seconds
            usage.last_arrival_time = arrival
        usage.in_flight_packet_count += 1
        usage.in_flight_bytes += len(packet.body)
        self._trace_packet(packet, "sent")
        self.clock.callLater(max(0.0, arrival - now), self._on_packet_arrival, packet, usage)

    def _reserve_link(self, packet: Packet, earliest: float, send_seconds: float) -> float:
        """Return when a packet's turn on its link begins.  One that overtakes still delays later ones."""
        turn = max(earliest, self._link_idle_at.get(packet[:2], earliest))
        self._link_idle_at[packet[:2]] = turn + send_seconds
        return min(turn, earliest + LINK_QUEUE_SECONDS_MAX) if packet.lane is Lane.URGENT else turn

    def _on_packet_arrival(self, packet: Packet, usage: _LaneInFlightTotals) -> None:
        end = self._attached_members.get(packet.to)
        if (
            end is None
            or packet[:2] in self._blocked_directions
            or self._in_flight_by_lane.get(packet[:3]) is not usage
        ):
            usage.in_flight_packet_count -= 1
            usage.in_flight_bytes -= len(packet.body)
            self._drop_packet_and_notify(packet)
            return
        # A paused member reads the packet later; until then it counts against the lane's limits.
        soon(end.clock, self._deliver_packet, end, packet, usage)

    def _deliver_packet(
        self, end: MemberNetworkCallbacks, packet: Packet, usage: _LaneInFlightTotals
    ) -> None:
        usage.in_flight_packet_count -= 1
        usage.in_flight_bytes -= len(packet.body)
        self.arrived[packet.kind] += 1
        end.arrived(packet)

    def _drop_packet_and_notify(self, packet: Packet) -> None:
        self._trace_packet(packet, "lost")
        self.clock.callLater(
            LOSS_NOTIFICATION_DELAY_SECONDS, self._notify_sender_of_loss, packet.sender, packet.to
        )

    def _notify_sender_of_loss(self, sender: int, to: int) -> None:
        end = self._attached_members.get(sender)
        if end is not None:
            soon(end.clock, end.lost, to)

    def _trace_packet(self, packet: Packet, what: str) -> None:
        if self.packet_trace_hook is not None:
            self.packet_trace_hook(packet, what)


def _is_safe_to_duplicate(packet: Packet) -> bool:
    """Return whether a packet is safe to duplicate; Raft would repeat a forwarded proposal or read."""
    message = packet.message
    return message is not None and message.type not in _NEVER_DUPLICATED_MESSAGE_TYPES
