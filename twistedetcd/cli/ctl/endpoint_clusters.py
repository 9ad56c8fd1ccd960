"""
Finds out whether all of ``--endpoints`` belong to one cluster.

A report on "the cluster" comes from any one endpoint.  Members of two static clusters never talk to each
other, so neither can notice that clients are given the addresses of both.
"""

from collections.abc import Sequence
from typing import NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.client.channel import MEMBER_LIST_PATH
from twistedetcd.errors import AuthFailedError, EtcdError
from twistedetcd.pb.rpc_pb2 import Member, MemberListRequest, StatusRequest

STATUS_PATH = "/etcdserverpb.Maintenance/Status"
"""Learners, members without a quorum and Go etcd all serve it."""


class EndpointCluster(NamedTuple):
    """An endpoint's cluster ID and, if known, its own entry in the member list; or else its error."""

    endpoint: str
    cluster_id: int | None = None
    member: Member | None = None
    error: EtcdError | None = None


async def ask_endpoints_for_cluster(ctl: Invocation) -> list[EndpointCluster]:
    """Ask all endpoints at once.  A single endpoint is not asked, because there is nothing to compare."""
    endpoints = dict.fromkeys(await ctl.endpoints())
    if len(endpoints) < 2:
        return []
    asking = [Deferred.fromCoroutine(_ask(ctl, endpoint)) for endpoint in endpoints]
    return await gatherResults(asking, consumeErrors=True)


async def _ask(ctl: Invocation, endpoint: str) -> EndpointCluster:
    channel = ctl.runtime.connect(ctl.global_flag_values, [endpoint])
    seconds = ctl.global_flag_values["command-timeout"]
    try:
        status = await channel.call(STATUS_PATH, StatusRequest(), seconds)
        if status.isLearner:  # it does not serve the member list
            return EndpointCluster(endpoint, status.header.cluster_id)
        listed = await channel.call(MEMBER_LIST_PATH, MemberListRequest(), seconds)
    except EtcdError as error:
        return EndpointCluster(endpoint, error=error)
    member_id = listed.header.member_id
    own = next((member for member in listed.members if member_id == member.ID), None)
    return EndpointCluster(endpoint, status.header.cluster_id, own)


def _has_twin(member: Member, results: Sequence[EndpointCluster]) -> bool:
    """
    Return whether another endpoint serves a different member that has the same ID.

    IDs are derived from the peer URLs and the cluster token, so all single-member clusters that keep the
    defaults have the same ones.  One member at two addresses gives the same description of itself at both.
    """
    return any(
        result.member is not None and result.member.ID == member.ID and result.member != member
        for result in results
    )


def describe_other_clusters(results: Sequence[EndpointCluster], cluster_id: int) -> dict[str, str]:
    """Return a message for each endpoint that does not belong to the cluster with this ID."""
    advice = (
        "Clients that use these endpoints can get different data. Correct --endpoints or, if a member has "
        "started a cluster of its own, stop it and replace it."
    )
    messages = {}
    for endpoint, other_id, member, error in results:
        if other_id not in (None, cluster_id):
            messages[endpoint] = (
                f"It belongs to another cluster (ID {other_id:x}) than the members that were checked "
                f"(ID {cluster_id:x}). {advice}"
            )
        elif member is not None and _has_twin(member, results):
            messages[endpoint] = (
                "These belong to different clusters: they have the same member ID, but different names or "
                f"URLs. {advice}"
            )
        elif isinstance(error, AuthFailedError):
            messages[endpoint] = (
                "It rejects the login that another endpoint accepted, so it probably belongs to another "
                f"cluster. {advice}"
            )
    return messages
