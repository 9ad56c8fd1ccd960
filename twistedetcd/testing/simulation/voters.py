"""The invariant that Raft's voters and learners are the cluster's members."""

from twistedetcd.raft.types import ConfState
from twistedetcd.server.member import EtcdServer


def voter_mismatch(member: EtcdServer, configuration: ConfState | None = None) -> str:
    """Describe how a configuration, by default Raft's, differs from the membership; empty if they agree."""
    configuration = configuration or member.node.raft.status().configuration
    members = member.cluster.members
    expected = ConfState(
        tuple(listed.id for listed in members if not listed.is_learner),
        tuple(listed.id for listed in members if listed.is_learner),
    )
    if configuration == expected:
        return ""
    return f"Raft configuration {configuration} does not match the members {expected}"
