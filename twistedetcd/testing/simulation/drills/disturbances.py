"""The disturbances. Each one marks the calls that it reaches; one that marks none may fail none."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.consensus.window import SMALL_WRITE_BYTES_MAX
from twistedetcd.testing.simulation.cluster import joining_config
from twistedetcd.testing.simulation.drills.drill import Drill
from twistedetcd.testing.simulation.drills.load import DrillCall, MemberLoad
from twistedetcd.testing.simulation.machine import Machine

PROGRESS_INTERVAL_SECONDS_MAX = 1.0
"""A waiting write's timeout runs from the last applied write, which may precede the fault by this time."""


def _mark_reached(calls: Iterable[DrillCall]) -> None:
    for call in calls:
        call.is_reached = True


def _mark_proposed_writes(load: MemberLoad) -> None:
    _mark_reached(load.proposed_writes())


def add_user_and_role(drill: Drill) -> None:
    """Reach the writes that are proposed when their member applies a change."""
    observers = {load: partial(_mark_proposed_writes, load) for load in drill.loads}
    for load, observer in observers.items():
        load.member.auth.on_changed.append(observer)
    name, machine = f"new{drill.number}", drill.random.choice(drill.cluster.machines)
    drill.operator.ask(pb.AuthUserAddRequest(name=name, password=name), machine)
    drill.operator.ask(pb.AuthRoleAddRequest(name=name), machine)
    drill.operator.ask(pb.AuthUserGrantRoleRequest(user=name, role=name), machine)
    for load, observer in observers.items():
        drill.operator.ask(pb.AuthUserGetRequest(name=name), load.machine)  # waits until it has the changes
        load.member.auth.on_changed.remove(observer)


def compact(drill: Drill) -> None:
    """Compact all history."""
    drill.operator.ask(pb.CompactionRequest(revision=drill.leader.member.store.revision, physical=True))


def defragment(drill: Drill) -> None:
    """Defragment both loaded members."""
    for load in drill.loads:
        drill.operator.ask(pb.DefragmentRequest(), load.machine)


def download_snapshot(drill: Drill) -> None:
    """Download a snapshot from one of the loaded members."""
    drill.operator.ask(pb.SnapshotRequest(), drill.random.choice(drill.loads).machine)


def add_and_remove_learner(drill: Drill) -> None:
    """Add a learner, and remove it while it catches up."""
    cluster = drill.cluster
    others = {machine.name: machine.config.initial_advertise_peer_urls[0] for machine in cluster.machines}
    name, url = cluster.next_name()
    learner_id = drill.operator.ask(pb.MemberAddRequest(peerURLs=[url], isLearner=True)).member.ID
    cluster.add(joining_config(name, url, others, *cluster.flags), learner_id)
    drill.world.clock.advance(drill.random.uniform(0.5, 2.0))
    cluster.retire(cluster.machines[-1])
    drill.operator.ask(pb.MemberRemoveRequest(ID=learner_id))


def reset_connection(drill: Drill) -> None:
    """Reset the follower's connection while it carries a large write, and reach its proposed writes."""
    network, sender, to = (
        drill.world.network,
        drill.follower.machine.member_id,
        drill.leader.machine.member_id,
    )
    lost = network.hold(lambda packet: packet.sender == sender and len(packet.body) > SMALL_WRITE_BYTES_MAX)
    drill.operator.wait_until(lambda: lost.held, "a large forwarded write")
    lost.drop()
    lost.end()
    _mark_proposed_writes(drill.follower)
    network.reset(sender, to)


def move_leader(drill: Drill) -> None:
    """Reach the writes that are proposed during the transfer."""
    others = [machine for machine in drill.cluster.machines if machine is not drill.leader.machine]
    request = pb.MoveLeaderRequest(targetID=drill.random.choice(others).member_id)
    transfer = drill.operator.caller.ask(drill.leader.machine, request)
    _wait_for_election(drill, lambda: transfer.called)


def restart_follower(drill: Drill) -> None:
    """Reach the follower's own calls."""
    _mark_reached(drill.follower.calls_in_flight)
    drill.follower.machine.stop()


def end_leader(drill: Drill, end: Callable[[Machine], None]) -> None:
    """Reach the leader's own calls, and the writes that are proposed during the election."""
    _mark_reached(drill.leader.calls_in_flight)
    # A simulated member restarts at once, and with so little log that it would send snapshots if it won.
    drill.leader.machine.is_restart_disabled = True
    end(drill.leader.machine)
    _wait_for_election(drill, lambda: drill.leader.process.has_exited)
    drill.leader.machine.is_restart_disabled = False


def pause_quorum(drill: Drill, seconds: float) -> None:
    """Pause all followers, which makes the leader step down."""
    followers = [machine for machine in drill.cluster.machines if machine is not drill.leader.machine]
    for machine in followers:
        machine.pause()
        drill.world.clock.callLater(seconds, machine.resume)
    _wait_for_election(drill, lambda: not any(machine.paused for machine in followers))


def _wait_for_election(drill: Drill, has_fault_ended: Callable[[], bool]) -> None:
    """
    Mark calls until the fault has ended, and the loaded members have applied an entry of the leader's term.

    A proposed write may be lost. Any other call only waits, so it is reached only once both it and the fault
    have lasted a request timeout. A watch has no timeout.
    """
    clock = drill.world.clock
    began_at = clock.seconds()
    timeout_seconds = drill.leader.machine.config.request_timeout_seconds - PROGRESS_INTERVAL_SECONDS_MAX

    def mark_until_ended() -> bool:
        cutoff = clock.seconds() - timeout_seconds
        for load in drill.loads:
            _mark_proposed_writes(load)
            _mark_reached(
                call
                for call in load.calls_in_flight
                if max(call.began_at, began_at) <= cutoff and not isinstance(call.request, pb.WatchRequest)
            )
        terms = {load.member.node.applied_term for load in drill.loads if not load.process.has_exited}
        return has_fault_ended() and drill.cluster.leader() is not None and terms == {drill.cluster.term}

    drill.operator.wait_until(mark_until_ended, "a leader")


DISTURBANCES: Mapping[str, Callable[[Drill], None]] = {
    "a new user and role": add_user_and_role,
    "a compaction": compact,
    "a defragmentation": defragment,
    "a snapshot download": download_snapshot,
    "a learner": add_and_remove_learner,
    "a reset connection": reset_connection,
    "a leadership transfer": move_leader,
    "a follower's restart": restart_follower,
    "the leader's restart": partial(end_leader, end=Machine.stop),
    "a killed leader": partial(end_leader, end=Machine.kill),
    "a short pause": partial(pause_quorum, seconds=2.0),
    "a long pause": partial(pause_quorum, seconds=8.0),
}
