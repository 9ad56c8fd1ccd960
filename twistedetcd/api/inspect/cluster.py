"""The Inspect RPCs that report on all members. They use peer RPCs, so one client endpoint is enough."""

from typing import Any

from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.python.failure import Failure

from twistedetcd.api.calls import build_coroutine_method, peer_wait_seconds
from twistedetcd.api.inspect.traffic import ClientTraffic, client_load_sort_key
from twistedetcd.cluster.members import Member
from twistedetcd.errors import Code, EtcdError
from twistedetcd.pb import inspect_pb2 as pb
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.messaging.peer_rpcs import (
    OVERVIEW_RPC,
    TOP_CLIENTS_RPC,
    TRAFFIC_SAMPLE_SECONDS,
    WARNINGS_RPC,
    PeerRPCKind,
)
from twistedetcd.version import __version__

IN_FLIGHT_CALLS_MAX = 32
"""Maximum concurrent cluster-wide Inspect calls, so that they cannot crowd out lease peer RPCs."""


class ClusterInspectionAPI:
    """Handles the Inspect service's cluster-wide RPCs: Overview (member status), Top and Warnings."""

    def __init__(self, member: EtcdServer, client_traffic: ClientTraffic) -> None:
        self._member = member
        self._client_traffic = client_traffic
        self._in_flight_call_count = 0
        self._peers = member.clustering.peers
        self._peers.rpc.handlers[OVERVIEW_RPC.name] = self._encode_local_overview
        self._peers.rpc.handlers[TOP_CLIENTS_RPC.name] = self._sample_local_top_clients
        self._peers.rpc.handlers[WARNINGS_RPC.name] = self._encode_local_warnings

    def methods(self) -> dict[str, Method]:
        member = self._member
        return {
            "Overview": build_coroutine_method(member, pb.OverviewRequest, self._gather_cluster_overview),
            "Top": build_coroutine_method(member, pb.TopRequest, self._gather_cluster_top_clients),
            "Warnings": build_coroutine_method(member, pb.WarningsRequest, self._gather_cluster_warnings),
        }

    async def _call_all_members(
        self, call: ServerCall, kind: PeerRPCKind
    ) -> list[tuple[Member, tuple[bool, Any]]]:
        """Send a peer RPC to all members; return each member, a success flag, and its response or failure."""
        if self._in_flight_call_count >= IN_FLIGHT_CALLS_MAX:
            raise self._member.overload_rejections.refuse("cluster_inspections")
        members = sorted(self._member.cluster.members, key=lambda member: member.name)
        timeout_seconds = self._peers.rpc.timeout_seconds(kind, peer_wait_seconds(call))
        requests = [self._peers.rpc.ask(member.id, kind, b"", timeout_seconds) for member in members]
        self._in_flight_call_count += 1
        results = await DeferredList(requests, consumeErrors=True)
        self._in_flight_call_count -= 1
        return list(zip(members, results, strict=True))

    async def _gather_cluster_overview(self, call: ServerCall, request: Any) -> bytes:
        results = await self._call_all_members(call, OVERVIEW_RPC)
        response = pb.OverviewResponse(
            leader=self._member.node.raft.lead,
            alarms=self._member.alarms.active(),
            oldest_revision=max(self._member.store.compact_revision, 1),
            is_auth_disabled=not self._member.auth.enabled,
        )
        for member, (responded, result) in results:
            row = response.members.add(
                ID=member.id, name=member.name, client_urls=member.client_urls, is_learner=member.is_learner
            )
            if responded:
                row.MergeFromString(result)
            else:
                row.error = self._describe_silence(member, result)
        return self._member.encode_header() + response.SerializeToString()

    def _describe_silence(self, member: Member, failure: Failure) -> str:
        """Return why a member did not respond; empty if it is connected and only lacks the peer RPC."""
        if isinstance(failure.value, EtcdError) and failure.value.code is Code.UNIMPLEMENTED:
            return "" if self._peers.is_connected(member.id) else "no response"
        return failure.getErrorMessage() or "no response"

    async def _gather_cluster_warnings(self, call: ServerCall, request: Any) -> bytes:
        response = pb.WarningsResponse()
        for member, (responded, result) in await self._call_all_members(call, WARNINGS_RPC):
            row = response.members.add(ID=member.id, name=member.name, is_learner=member.is_learner)
            if responded:
                row.MergeFromString(result)
            else:
                row.error = self._describe_silence(member, result)
                row.is_unchecked = not row.error
        return self._member.encode_header() + response.SerializeToString()

    def _encode_local_warnings(self, body: bytes) -> Deferred[bytes]:
        report = pb.MemberWarnings(release=__version__)
        for warning in self._member.warnings.current():
            report.warnings.add(kind=warning.kind.value, message=warning.message, subject=warning.subject)
        return succeed(report.SerializeToString())

    def _encode_local_overview(self, body: bytes) -> Deferred[bytes]:
        member = self._member
        overview = pb.MemberOverview(
            applied_index=member.applied_index,
            size_bytes=member.write_buffer.size_bytes(),
            used_bytes=member.write_buffer.size_in_use_bytes(),
            quota_bytes=member.quota.reported_quota_bytes,
            requests=self._client_traffic.requests,
            pending_actions=member.automatic_actions.pending.values(),
            release=__version__,
        )
        return succeed(overview.SerializeToString())

    async def _gather_cluster_top_clients(self, call: ServerCall, request: Any) -> bytes:
        response = pb.TopResponse()
        for member, (responded, result) in await self._call_all_members(call, TOP_CLIENTS_RPC):
            if responded:
                response.MergeFromString(result)
            else:
                response.missing_members.append(member.name or f"{member.id:x}")
        response.clients.sort(key=client_load_sort_key, reverse=True)
        return self._member.encode_header() + response.SerializeToString()

    def _sample_local_top_clients(self, body: bytes) -> Deferred[bytes]:
        member, before, start_time = self._member, self._client_traffic.sample(), self._member.clock.seconds()
        sampled: Deferred[bytes] = Deferred()

        def report() -> None:
            member.streams.remove(abort_sampling)
            rows = self._client_traffic.report(before, member.clock.seconds() - start_time)
            for row in rows:
                row.member = member.identity.name
            sampled.callback(pb.TopResponse(clients=rows).SerializeToString())

        def abort_sampling(error: EtcdError) -> None:
            member.streams.remove(abort_sampling)
            timer.cancel()
            sampled.errback(error)

        timer = member.clock.callLater(TRAFFIC_SAMPLE_SECONDS, report)
        member.streams.add(abort_sampling, TOP_CLIENTS_RPC.name, False)
        return sampled
