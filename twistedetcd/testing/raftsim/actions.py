"""The actions that a simulation step can take; each makes random choices biased towards failures."""

from collections.abc import Callable, Mapping

from twistedetcd.raft.node import RawNode
from twistedetcd.testing.raftsim.changes import change
from twistedetcd.testing.raftsim.cluster import Cluster
from twistedetcd.testing.raftsim.member import Member
from twistedetcd.testing.raftsim.scenes import depose_leader, provoke_log_aba


def deliver(cluster: Cluster) -> None:
    """Deliver up to four in-flight messages."""
    for _ in range(cluster.random.randint(1, 4)):
        message = cluster.shared_state.network.take_next_message()
        if message is not None:
            cluster.deliver(message)


def work(cluster: Cluster) -> None:
    """Let a random member perform one step of its pending Ready processing."""
    busy = [member for member in cluster.running_members() if member.has_runnable_step()]
    if busy:
        cluster.random.choice(busy).process_ready_step()


def tick(cluster: Cluster) -> None:
    """Tick the clocks of most members."""
    for member in cluster.running_members():
        if cluster.random.random() < 0.9:
            member.tick()
            cluster.process_member_work(member)


def force_election_timeout(cluster: Cluster) -> None:
    """Tick one or two members through an election timeout or two, so that they may campaign at once."""
    ticks = cluster.random.randint(1, 2) * cluster.profile.raft["election_ticks"]
    for _ in range(cluster.random.choice((1, 1, 2))):
        member = _random_running_member(cluster)
        for _ in range(ticks if member is not None else 0):
            if member is not None:
                member.tick()


def propose(cluster: Cluster) -> None:
    """Propose a batch of entries, usually on the leader and otherwise on a member that must forward it."""
    member = _leader_or_random_member(cluster, 0.7)
    if member is None:
        return
    random = cluster.random
    datas = [
        cluster.next_unique_payload("p") + bytes(random.choice((0, 0, 3, 30)))
        for _ in range(random.choice((1, 1, 2, 5)))
    ]
    member.add_transcript_line("proposes {}", datas)
    member.call_raft_and_check(lambda node: node.propose(datas))
    cluster.process_member_work(member)


def read(cluster: Cluster) -> None:
    """Send a ReadIndex request with a unique context to one member, or to each of several leaders."""
    leaders = [member for member in cluster.running_members() if member.is_leader]
    # If several members consider themselves leader, all but one are stale.
    targets = leaders if len(leaders) > 1 else [_leader_or_random_member(cluster, 0.3)]
    for member in targets:
        if member is not None:
            cluster.request_read_index(member, cluster.next_unique_payload("r"))


def transfer(cluster: Cluster) -> None:
    """Ask a member for a leadership transfer."""
    member = _leader_or_random_member(cluster, 0.7)
    if member is not None:
        target = cluster.random.choice(list(cluster.members))
        member.add_transcript_line("asks for a transfer to {}", target)
        member.call_raft_and_check(lambda node: node.transfer_leader(target))
        cluster.process_member_work(member)


def forget_leader(cluster: Cluster) -> None:
    """Make a random member forget its leader."""
    member = _random_running_member(cluster)
    if member is not None:
        member.call_raft_and_check(RawNode.forget_leader)


def campaign(cluster: Cluster) -> None:
    """Make one to three random members campaign at once."""
    for _ in range(cluster.random.choice((1, 1, 2, 3))):
        member = _random_running_member(cluster)
        if member is not None:
            member.call_raft_and_check(RawNode.campaign)
            cluster.process_member_work(member)


def unreachable(cluster: Cluster) -> None:
    """Report a member to the leader as unreachable."""
    member = cluster.leader()
    if member is not None:
        target = cluster.random.choice(list(cluster.members))
        member.call_raft_and_check(lambda node: node.report_unreachable(target))


def compact(cluster: Cluster) -> None:
    """Make a random member take a snapshot and compact its log."""
    member = _random_running_member(cluster)
    if member is not None:
        member.compact(cluster.random.choice((0, 0, 2, 10)))


def crash(cluster: Cluster) -> None:
    """Crash one member, preferably while it processes a Ready, or occasionally all members."""
    random = cluster.random
    victims = cluster.running_members()
    if not victims:
        return
    if random.random() > 0.08:
        busy = [member for member in victims if member.has_runnable_step()]
        victims = [random.choice(busy if busy and random.random() < 0.7 else victims)]
    for member in victims:
        for _ in range(random.randint(0, 3)):
            if member.has_runnable_step():
                member.process_ready_step()
        member.crash()


def restart(cluster: Cluster) -> None:
    """Restart a random crashed member."""
    down = cluster.crashed_members()
    if down:
        cluster.random.choice(down).start()


def stall(cluster: Cluster) -> None:
    """Toggle a disk stall, or the withholding of storage responses, on one member."""
    member = cluster.leader() if cluster.random.random() < 0.3 else _random_running_member(cluster)
    if member is not None:
        if cluster.random.random() < 0.7:
            member.is_disk_stalled = not member.is_disk_stalled
        else:
            member.is_withholding_storage_responses = not member.is_withholding_storage_responses
        member.add_transcript_line(
            "disk stalled: {}, storage responses withheld: {}",
            member.is_disk_stalled,
            member.is_withholding_storage_responses,
        )


def partition(cluster: Cluster) -> None:
    """Cut some members off from the others, preferably the leader, in one direction or both."""
    random, ids = cluster.random, list(cluster.members)
    isolated_ids = random.sample(ids, random.randint(1, max(1, len(ids) // 2)))
    leader = cluster.leader()
    if leader is not None and leader.id not in isolated_ids and random.random() < 0.5:
        isolated_ids[0] = leader.id
    direction = random.choice(("both", "both", "in", "out"))
    for isolated_id in isolated_ids:
        for other in ids:
            if other not in isolated_ids:
                if direction != "in":
                    cluster.shared_state.network.break_link(isolated_id, other)
                if direction != "out":
                    cluster.shared_state.network.break_link(other, isolated_id)
    cluster.members[isolated_ids[0]].add_transcript_line(
        "and {} are cut off, {}", isolated_ids[1:], direction
    )


def heal(cluster: Cluster) -> None:
    """Restore all network links."""
    cluster.shared_state.network.heal()


def run_without_faults(cluster: Cluster) -> None:
    """Run a few fault-free rounds, so that the cluster makes progress before the next fault."""
    random = cluster.random
    if random.random() < 0.7:
        cluster.shared_state.network.heal()
    for member in cluster.crashed_members():
        if random.random() < 0.8:
            member.start()
    for _ in range(random.randint(2, 3 + cluster.profile.raft["election_ticks"])):
        cluster.run_fault_free_round()


ACTION_BY_NAME: Mapping[str, Callable[[Cluster], None]] = {
    action.__name__: action
    for action in (
        deliver,
        work,
        tick,
        force_election_timeout,
        propose,
        read,
        change,
        transfer,
        forget_leader,
        campaign,
        compact,
        crash,
        restart,
        stall,
        partition,
        heal,
        unreachable,
        run_without_faults,
        depose_leader,
        provoke_log_aba,
    )
}


def _random_running_member(cluster: Cluster) -> Member | None:
    up = cluster.running_members()
    return cluster.random.choice(up) if up else None


def _leader_or_random_member(cluster: Cluster, leader_probability: float) -> Member | None:
    leader = cluster.leader()
    return (
        leader
        if leader is not None and cluster.random.random() < leader_probability
        else _random_running_member(cluster)
    )
