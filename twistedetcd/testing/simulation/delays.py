"""
Delays of one direction of a link, or of one kind of message.

A stale read needs a write that one member has acknowledged while another does not know of it yet. With equal
delays, the news arrives during the read's own round trip. With these, it does not.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import Random

from twistedetcd.raft.types import MessageType
from twistedetcd.testing.packets import Packet
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.world import World
from twistedetcd.util.call_heap import TimedCall

DELAY_SECONDS = (0.3, 0.7, 0.9, 2.5)
"""The choices for a delay. ReadIndex is repeated after 0.5 s, and an election begins after 1 to 2 s."""
INBOUND_PROBABILITY = 0.8
"""The share of delays of all traffic that hit what a member receives, which decides what it knows."""
RESET_PROBABILITY = 0.6
"""The share of delays during which the member's connections are reset."""
RESET_AFTER_SECONDS = (0.1, 0.3)
"""The range for that reset: in the silence before the first late packet, so that it looks like a crash."""

TRANSFER_PROBABILITY = 0.6
"""The share of terms under a delay that a transfer of leadership ends, rather than the leader's death."""
TRANSFER_DELAY_SECONDS, TRANSFER_AFTER_SECONDS = (0.5, 0.85), (0.0, 0.4)
"""The ranges for a transfer. It waits for the last acknowledgements, and fails after an election timeout."""
DEATH_DELAY_SECONDS, DEATH_AFTER_SECONDS = (0.2, 0.5), (1.0, 2.0)
"""The ranges for a death. The leader first commits a few rounds of writes over the slow links."""


def _is_one_of(*types: MessageType) -> Callable[[Packet], bool]:
    def matches(packet: Packet) -> bool:
        message = packet.message
        return message is not None and message.type in types

    return matches


ALL_TRAFFIC = "packets"
TRAFFIC_KINDS: Mapping[str, Callable[[Packet], bool]] = {
    ALL_TRAFFIC: lambda packet: True,
    "appends": _is_one_of(MessageType.APP),
    "acknowledgements": _is_one_of(MessageType.APP_RESP, MessageType.HEARTBEAT_RESP),
    "heartbeats": _is_one_of(MessageType.HEARTBEAT),
    "heartbeat responses": _is_one_of(MessageType.HEARTBEAT_RESP),
    "ReadIndex requests": _is_one_of(MessageType.READ_INDEX),
    "ReadIndex responses": _is_one_of(MessageType.READ_INDEX_RESP),
    "peer RPC responses": lambda packet: packet.kind.startswith("answer"),
}
"""What a delay can single out. Later packets in the same lane wait too, as on a real connection."""
TRAFFIC_TO_LEADER = ("acknowledgements", "heartbeat responses", "ReadIndex requests")
"""The other single kinds come from the leader. A delay in the wrong direction would hit nothing."""


def delay_traffic(
    world: World, senders: Sequence[Machine], receivers: Sequence[Machine], traffic: str, seconds: float
) -> Callable[[], None]:
    """Delay one of the `TRAFFIC_KINDS` from some members to others; return a function that ends the delay."""
    sender_names, receiver_names = (", ".join(one.name for one in side) for side in (senders, receivers))
    world.note("", f"{traffic} from {sender_names} to {receiver_names} take {seconds:.2f} s longer")
    links = {(sender.member_id, receiver.member_id) for sender in senders for receiver in receivers}
    is_delayed_kind = TRAFFIC_KINDS[traffic]

    def delay(packet: Packet) -> float:
        return seconds if (packet.sender, packet.to) in links and is_delayed_kind(packet) else 0.0

    world.network.packet_delays.append(delay)
    return partial(world.network.packet_delays.remove, delay)


def delay_one_member(cluster: Cluster, random: Random) -> Callable[[], None]:
    """Delay what a random member receives or sends; return a function that ends the delay."""
    world, one = cluster.world, random.choice(cluster.machines)
    others = [machine for machine in cluster.machines if machine is not one]
    traffic = random.choice((ALL_TRAFFIC, random.choice(list(TRAFFIC_KINDS))))
    if traffic == ALL_TRAFFIC:
        is_inbound = random.random() < INBOUND_PROBABILITY
    else:
        is_inbound = (traffic in TRAFFIC_TO_LEADER) == (one is cluster.leader())
    senders, receivers = (others, [one]) if is_inbound else ([one], others)

    def reset_connections() -> None:
        one.note("has its connections to its peers reset")
        for other in others:
            world.network.reset(one.member_id, other.member_id)

    end_delay = delay_traffic(world, senders, receivers, traffic, random.choice(DELAY_SECONDS))
    if random.random() >= RESET_PROBABILITY:
        return end_delay
    reset = world.clock.callLater(random.uniform(*RESET_AFTER_SECONDS), reset_connections)
    return partial(_end_fault, end_delay, reset)


def end_term_under_delay(
    cluster: Cluster, random: Random, leader: Machine, operator: MembershipOperator
) -> Callable[[], None]:
    """
    Delay one direction between the largest minority around the leader and the majority, and end the term.

    Either the leader transfers leadership to the majority, and its own side hears late of the election. Or
    the leader is killed, and its successor never receives the last commit notices.

    Returns:
        A function that ends the delay.
    """
    world = cluster.world
    others = [machine for machine in cluster.machines if machine is not leader]
    random.shuffle(others)
    companion_count = max(0, len(others) // 2 - 1)
    minority, majority = [leader, *others[:companion_count]], others[companion_count:]
    if random.random() < TRANSFER_PROBABILITY:
        seconds, after_seconds = (
            random.uniform(*TRANSFER_DELAY_SECONDS),
            random.uniform(*TRANSFER_AFTER_SECONDS),
        )
        end_delay = delay_traffic(world, majority, minority, ALL_TRAFFIC, seconds)
        end_of_term = world.clock.callLater(after_seconds, operator.transfer_leadership, majority)
    else:
        seconds, after_seconds = random.uniform(*DEATH_DELAY_SECONDS), random.uniform(*DEATH_AFTER_SECONDS)
        end_delay = delay_traffic(world, minority, majority, ALL_TRAFFIC, seconds)
        end_of_term = world.clock.callLater(after_seconds, leader.kill)
    return partial(_end_fault, end_delay, end_of_term)


def _end_fault(end_delay: Callable[[], None], second_step: TimedCall) -> None:
    """End a delay. When all faults end, a step that is still to come must not disturb the recovery."""
    if second_step.active():
        second_step.cancel()
    end_delay()
