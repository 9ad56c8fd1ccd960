"""etcdserverpb.Cluster: lists and changes the members."""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred

from twistedetcd.api.calls import build_unary_method, cancel_if_abandoned, respond_from_deferred
from twistedetcd.api.security.access import Access, check_authenticated
from twistedetcd.cluster.member import Member
from twistedetcd.cluster.urls import parse_peer_urls
from twistedetcd.errors import TooManyLearnersError
from twistedetcd.pb import rpc_pb2
from twistedetcd.protocols.grpc import Method
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer


class ClusterAPI:
    """The Cluster service. Membership changes need a peer transport."""

    def __init__(self, member: EtcdServer, access: Access, allow_membership_changes: bool) -> None:
        self._member = member
        self._access = access
        self._allows_membership_changes = allow_membership_changes

    def methods(self) -> dict[str, Method]:
        member = self._member
        table = {"MemberList": build_unary_method(member, rpc_pb2.MemberListRequest, self.member_list)}
        if self._allows_membership_changes:
            table |= {
                "MemberAdd": build_unary_method(member, rpc_pb2.MemberAddRequest, self.member_add),
                "MemberRemove": build_unary_method(member, rpc_pb2.MemberRemoveRequest, self.member_remove),
                "MemberUpdate": build_unary_method(member, rpc_pb2.MemberUpdateRequest, self.member_update),
                "MemberPromote": build_unary_method(
                    member, rpc_pb2.MemberPromoteRequest, self.member_promote
                ),
            }
        return table

    def member_list(self, call: ServerCall, raw: bytes, request: Any) -> None:
        if request.linearizable:
            respond_from_deferred(
                call,
                self._access.authorize_linearizable(call, check_authenticated),
                lambda _: self._reply_with_member_list(call),
            )
        else:
            self._reply_with_member_list(call)

    def _reply_with_member_list(self, call: ServerCall) -> None:
        call.reply(self._encode_members_response(rpc_pb2.MemberListResponse(), self._member.cluster.members))

    def member_add(self, call: ServerCall, raw: bytes, request: Any) -> None:
        urls = parse_peer_urls(request.peerURLs)  # as in etcd, before authorization
        self._access.require_root(call, lambda: self._add_member(call, urls, request.isLearner))

    def _add_member(self, call: ServerCall, urls: tuple[str, ...], is_learner: bool) -> None:
        if (
            is_learner
            and self._member.cluster.learners
            and self._member.clustering.go_etcd_guard.may_have_go_etcd
        ):
            # Each member applies its own --max-learners, and etcd's is not known here.
            raise TooManyLearnersError
        member, added = self._member.clustering.membership.add(urls, is_learner)
        response = rpc_pb2.MemberAddResponse(member=_member_to_protobuf(member))
        self._respond_with_members(call, added, response)

    def member_remove(self, call: ServerCall, raw: bytes, request: Any) -> None:
        self._respond_with_members(
            call, self._member.clustering.membership.remove(request.ID), rpc_pb2.MemberRemoveResponse()
        )

    def member_update(self, call: ServerCall, raw: bytes, request: Any) -> None:
        """Update a member's peer URLs. Invalid URLs are rejected; in etcd they crash the other members."""
        urls = parse_peer_urls(request.peerURLs)
        updated = self._member.clustering.membership.update(request.ID, urls)
        self._respond_with_members(call, updated, rpc_pb2.MemberUpdateResponse())

    def member_promote(self, call: ServerCall, raw: bytes, request: Any) -> None:
        """Promote a learner through the leader."""
        terms = call.request.terms
        token = terms.token if terms is not None and self._access.auth.enabled else None
        promoted = self._member.clustering.membership.promote(request.ID, token)
        response = rpc_pb2.MemberPromoteResponse()
        cancel_if_abandoned(call, promoted)
        respond_from_deferred(
            call, promoted.addCallback(lambda members: self._encode_members_response(response, members))
        )

    def _respond_with_members(self, call: ServerCall, changed: Deferred[None], response: Any) -> None:
        cancel_if_abandoned(call, changed)
        respond_from_deferred(
            call,
            changed.addCallback(
                lambda _: self._encode_members_response(response, self._member.cluster.members)
            ),
        )

    def _encode_members_response(self, response: Any, members: Sequence[Member]) -> bytes:
        member = self._member
        response.header.cluster_id = member.cluster_id
        response.header.member_id = member.identity.id
        response.header.raft_term = member.applied_term
        response.members.extend(map(_member_to_protobuf, members))
        encoded: bytes = response.SerializeToString()
        return encoded


def _member_to_protobuf(member: Member) -> rpc_pb2.Member:
    return rpc_pb2.Member(
        ID=member.id,
        name=member.name,
        peerURLs=member.peer_urls,
        clientURLs=member.client_urls,
        isLearner=member.is_learner,
    )
