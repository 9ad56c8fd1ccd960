"""
Delays of one direction of a link, or of one kind of message.

A stale read needs a write that one member has acknowledged while another does not know of it yet. With equal
delays, the news arrives during the read's own round trip. With these, it does not.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import Random
from typing import NamedTuple

from twistedetcd.raft.types import MessageType
from twistedetcd.testing.packets import Packet
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.world import World
from twistedetcd.util.call_heap import TimedCall

DELAY_CHOICES_SECONDS = (0.3, 0.7, 0.9, 2.5)
"""They lie on both sides of a repetition of ReadIndex, after 0.5 s, and of an election, after 1 to 2 s."""
ALL_TRAFFIC_PROBABILITY = 0.7
"""The share of delays that hit all traffic in their direction, rather than one kind of message."""
INBOUND_PROBABILITY = 0.8
"""The share of those that hit what the member receives, which decides what it knows."""
RESET_PROBABILITY = 0.8
"""The share of delays during which the member's connections are reset."""
RESET_AFTER_RANGE_SECONDS = (0.1, 0.3)
"""In the silence before the first late packet arrives, a reset looks like the peer's crash."""
TRANSFER_PROBABILITY = 0.6
"""The share of the leaders that are replaced by a transfer of leadership. The others are killed."""


class _Timing(NamedTuple):
    """The ranges, in seconds, for a delay and for the time from its start until the leader is replaced."""

    delay: tuple[float, float]
    replace_after: tuple[float, float]


TRANSFER_TIMING = _Timing(delay=(0.5, 0.85), replace_after=(0.0, 0.4))
"""A transfer waits for the last acknowledgements, and fails after an election timeout."""
KILL_TIMING = _Timing(delay=(0.2, 0.5), replace_after=(1.0, 2.0))
"""The leader first commits a few rounds of writes over the slow links."""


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
"""What a delay can single out. Later packets in the same lane wait too, as in the native transport."""
TRAFFIC_TO_LEADER = ("acknowledgements", "heartbeat responses", "ReadIndex requests")
"""The other single kinds come from the leader. A delay in the wrong direction would hit nothing."""


def delay_traffic(
    world: World, senders: Sequence[Machine], receivers: Sequence[Machine], traffic: str, seconds: float
) -> Callable[[], None]:
    """Delay one of the `TRAFFIC_KINDS` from some members to others; return a function that ends the delay."""
    sender_names, receiver_names = (
        ", ".join(machine.name for machine in side) for side in (senders, receivers)
    )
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
    if random.random() < ALL_TRAFFIC_PROBABILITY:
        traffic, is_inbound = ALL_TRAFFIC, random.random() < INBOUND_PROBABILITY
    else:
        traffic = random.choice([kind for kind in TRAFFIC_KINDS if kind != ALL_TRAFFIC])
        is_inbound = (traffic in TRAFFIC_TO_LEADER) == (one is cluster.leader())
    senders, receivers = (others, [one]) if is_inbound else ([one], others)

    def reset_connections() -> None:
        one.note("has its connections to its peers reset")
        for other in others:
            world.network.reset(one.member_id, other.member_id)

    end_delay = delay_traffic(world, senders, receivers, traffic, random.choice(DELAY_CHOICES_SECONDS))
    if random.random() >= RESET_PROBABILITY:
        return end_delay
    reset = world.clock.callLater(random.uniform(*RESET_AFTER_RANGE_SECONDS), reset_connections)
    return partial(_end_fault, end_delay, reset)


def replace_leader_under_delay(
    cluster: Cluster, random: Random, leader: Machine, operator: MembershipOperator
) -> Callable[[], None]:
    """
    Replace the leader, while one direction between its largest possible minority and the rest is delayed.

    The leader either transfers leadership to the majority, so that its own side learns of the election late,
    or is killed, so that its successor never receives the last commit notices.

    Returns:
        A function that ends the delay.
    """
    world = cluster.world
    others = [machine for machine in cluster.machines if machine is not leader]
    random.shuffle(others)
    companion_count = max(0, len(others) // 2 - 1)
    minority, majority = [leader, *others[:companion_count]], others[companion_count:]
    replace_leader: Callable[[], None]
    if random.random() < TRANSFER_PROBABILITY:
        timing, senders, receivers = TRANSFER_TIMING, majority, minority
        replace_leader = partial(operator.transfer_leadership, majority)
    else:
        timing, senders, receivers = KILL_TIMING, minority, majority
        replace_leader = leader.kill
    end_delay = delay_traffic(world, senders, receivers, ALL_TRAFFIC, random.uniform(*timing.delay))
    replacement = world.clock.callLater(random.uniform(*timing.replace_after), replace_leader)
    return partial(_end_fault, end_delay, replacement)


def _end_fault(end_delay: Callable[[], None], second_step: TimedCall) -> None:
    """End a delay. When all faults end, a step that is still to come must not disturb the recovery."""
    if second_step.active():
        second_step.cancel()
    end_delay()
