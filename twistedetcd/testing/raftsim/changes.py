"""Random membership changes: mostly valid, but some invalid or concurrent with another change."""

from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    Message,
    MessageType,
)
from twistedetcd.testing.raftsim.cluster import ALLOCATED_MEMBER_IDS_MAX, CLUSTER_SIZE_MAX, Cluster

_ADD_NODE, _REMOVE_NODE = ConfChangeType.ADD_NODE, ConfChangeType.REMOVE_NODE
_UPDATE_NODE, _ADD_LEARNER = ConfChangeType.UPDATE_NODE, ConfChangeType.ADD_LEARNER_NODE


def change(cluster: Cluster) -> None:
    """Make a member propose one configuration change, or two in one message."""
    random = cluster.random
    leader = cluster.leader()
    up = cluster.running_members()
    member = leader if leader is not None and random.random() < 0.8 else random.choice(up) if up else None
    if member is None:
        return
    conf_changes = [_random_conf_change(cluster) for _ in range(random.choice((1, 1, 1, 1, 2)))]
    member.add_transcript_line("proposes {}", conf_changes)
    if len(conf_changes) == 1:
        member.call_raft_and_check(lambda node: node.propose_conf_change(conf_changes[0]))
    else:
        entries = [Entry(0, 0, data, kind) for kind, data in map(encode_conf_change, conf_changes)]
        message = Message(MessageType.PROP, sender=member.id, entries=entries)
        member.call_raft_and_check(lambda node: node.step(message))
    cluster.process_member_work(member)


def _random_conf_change(cluster: Cluster) -> ConfChange | ConfChangeV2:
    random, configuration = cluster.random, cluster.configuration
    if configuration.voters_outgoing and random.random() < 0.8:
        return ConfChangeV2()
    roll = random.random()
    if roll < 0.3:
        kind, id = _random_conf_change_single(cluster)
        return ConfChange(0, kind, id)
    if roll < 0.5:
        return ConfChangeV2(changes=(_random_conf_change_single(cluster),))
    singles = {
        single.node_id: single
        for single in [_random_conf_change_single(cluster) for _ in range(random.randint(1, 3))]
    }
    transition = random.choice(list(ConfChangeTransition))
    return ConfChangeV2(transition, tuple(singles.values()))


def _random_conf_change_single(cluster: Cluster) -> ConfChangeSingle:
    random, (voters, learners, *_) = cluster.random, cluster.configuration
    roll = random.random()
    if (
        roll < 0.35
        and len(cluster.members) < ALLOCATED_MEMBER_IDS_MAX
        and len(voters) + len(learners) < CLUSTER_SIZE_MAX
    ):
        return ConfChangeSingle(random.choice((_ADD_NODE, _ADD_LEARNER)), cluster.start_new_member())
    if roll < 0.5 and learners:
        return ConfChangeSingle(_ADD_NODE, random.choice(learners))
    if roll < 0.75 and len(voters) > 1:
        return ConfChangeSingle(
            random.choice((_REMOVE_NODE, _REMOVE_NODE, _ADD_LEARNER)), random.choice(voters)
        )
    if roll < 0.8 and learners:
        return ConfChangeSingle(_REMOVE_NODE, random.choice(learners))
    # An arbitrary change, which may re-add a removed member, remove the last voter or do nothing.
    return ConfChangeSingle(
        random.choice((_ADD_NODE, _ADD_LEARNER, _UPDATE_NODE, _REMOVE_NODE)),
        random.choice(list(cluster.members)),
    )
