"""
Finds out whether all of ``--endpoints`` belong to one cluster.

A report on "the cluster" comes from any one endpoint.  Members of two static clusters never talk to each
other, so neither can notice that clients are given the addresses of both.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.errors import AuthFailedError, EtcdError
from twistedetcd.pb.rpc_pb2 import StatusRequest

STATUS_PATH = "/etcdserverpb.Maintenance/Status"
"""Learners, members without a quorum and Go etcd all serve it."""


class EndpointCluster(NamedTuple):
    """The cluster ID that an endpoint reported, or else the error of its call."""

    endpoint: str
    cluster_id: int | None
    error: EtcdError | None


async def ask_endpoints_for_cluster(ctl: Invocation) -> list[EndpointCluster]:
    """Ask all endpoints at once.  A single endpoint is not asked, because there is nothing to compare."""
    endpoints = dict.fromkeys(await ctl.endpoints())
    if len(endpoints) < 2:
        return []
    asking = [Deferred.fromCoroutine(_ask(ctl, endpoint)) for endpoint in endpoints]
    return await gatherResults(asking, consumeErrors=True)


async def _ask(ctl: Invocation, endpoint: str) -> EndpointCluster:
    channel = ctl.runtime.connect(ctl.global_flag_values, [endpoint])
    try:
        status = await channel.call(STATUS_PATH, StatusRequest(), ctl.global_flag_values["command-timeout"])
    except EtcdError as error:
        return EndpointCluster(endpoint, None, error)
    return EndpointCluster(endpoint, status.header.cluster_id, None)


def describe_other_clusters(results: Iterable[EndpointCluster], cluster_id: int) -> dict[str, str]:
    """Return a message for each endpoint that does not belong to the cluster with this ID."""
    advice = (
        "Clients that use these endpoints can get different data. Correct --endpoints or, if a member has "
        "started a cluster of its own, stop it and replace it."
    )
    messages = {}
    for endpoint, other_id, error in results:
        if other_id not in (None, cluster_id):
            messages[endpoint] = (
                f"It belongs to another cluster (ID {other_id:x}) than the members that were checked "
                f"(ID {cluster_id:x}). {advice}"
            )
        elif isinstance(error, AuthFailedError):
            messages[endpoint] = (
                "It rejects the login that another endpoint accepted, so it probably belongs to another "
                f"cluster. {advice}"
            )
    return messages
