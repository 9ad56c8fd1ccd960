"""
Protection of the Go etcd members of a mixed cluster.

1. While a member may be etcd, requests that would harm it are not proposed. They are checked on arrival,
   and again when they are forwarded or appended, because the leader may know more than a follower.
2. Entries from before that time were not checked. When a member turns out to be etcd, whether it joined or
   was swapped in place, they are dropped from the in-memory log, so that it gets a snapshot if it lacks any.
3. An entry that was in flight then may still commit. If it is harmful, it is never sent to etcd, which gets a
   snapshot once the entry is applied.
4. etcd cannot run applier plugins, so it gets no raft messages while the cluster has any.
5. Release 0.1.0 stops at entries that only etcd writes. Beside it, they are dropped and etcd not promoted.
6. A learner may need more space than etcd. If it has no headroom, it raises no alarm and is not promoted.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from twistedetcd.apply import request as kinds
from twistedetcd.apply.etcd_entries import is_bare_v2_request
from twistedetcd.apply.etcd_hazards import EtcdHazard, etcd_hazard_of_entry
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.cluster.reconfig import quorum
from twistedetcd.errors import Code, EtcdError, LearnerNotReadyError, NotCapableError
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.types import ConfChangeType, Entry, Message, MessageType
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.coordination.capabilities import Capabilities, has_member_ever_started
from twistedetcd.server.coordination.peers import RPC_TIMEOUT_SECONDS, Peers, decode_uint64

PROPOSAL_REJECTED_RPC = "proposal-rejected"
"""The peer RPC that reports a dropped proposal to its origin: its id in eight bytes, then the reason."""
QUOTA_HEADROOM_RPC = "check-headroom"
"""The peer RPC that fails with `NotCapableError` if the member has nearly used its quota."""


class GoEtcdGuard:
    """
    Tracks which members are, or may be, Go etcd.

    Attributes:
        may_have_go_etcd: Whether any member may be Go etcd. Cached, because every transaction checks it.
    """

    _log = Logger()

    def __init__(self, cluster: Cluster, node: RaftNode, peers: Peers, capabilities: Capabilities) -> None:
        self._cluster = cluster
        self._raft_node = node
        self._peers = peers
        self._capabilities = capabilities
        self._last_withheld_index_by_member: dict[int, int] = {}
        """For each member found to be etcd since this start: the last entry that it must not be sent."""
        self._logged_warnings: set[str] = set()
        """The problems already logged. They recur with every heartbeat or retry."""
        self.may_have_go_etcd = False
        capabilities.on_capabilities_received.append(self._on_capabilities_reply)
        peers.may_send_log_or_snapshot = self._may_send_log_or_snapshot
        peers.may_send_message = self._may_send_message
        peers.on_go_etcd_detected = capabilities.record_etcd_member
        peers.rpc_handlers[PROPOSAL_REJECTED_RPC] = self._handle_rejection_rpc
        node.on_tick.append(self._refresh_peer_capabilities)

    def may_be_etcd(self, member: Member) -> bool:
        """
        Return whether a member runs Go etcd, or must be assumed to because it has never replied.

        One that never started will get a snapshot, so it counts only if nothing can commit without it.
        """
        if member.id == self._peers.member_id:
            return False
        known = self._capabilities.is_etcd(member.id)
        if known is not None:
            return known
        voters = {voter.id for voter in self._cluster.voters}
        return has_member_ever_started(member) or len(voters & self._peers.connected()) < quorum(len(voters))

    def reject_if_any_go_etcd(self, reason: str) -> None:
        """Raise `NotCapableError` if any member may run Go etcd; ``reason`` describes the hazard."""
        if (error := self._error_if_any_go_etcd(reason)) is not None:
            raise error

    def _error_if_any_go_etcd(self, reason: str) -> NotCapableError | None:
        for member in filter(self.may_be_etcd, self._cluster.members):
            runs = "runs" if self._capabilities.is_etcd(member.id) else "has never been reached and may run"
            return NotCapableError(
                f"twistedetcd: member {_member_name(member)} {runs} Go etcd, which {reason}"
            )
        return None

    async def check_promotion(self, learner: Member) -> None:
        """Raise `EtcdError` if promoting a learner would harm this mixed cluster."""
        if self.may_be_etcd(learner) and (error := self._error_if_any_older_release()) is not None:
            raise error
        if self._has_go_etcd_voter() and not self._capabilities.is_etcd(learner.id):
            try:
                await self._peers.ask(learner.id, QUOTA_HEADROOM_RPC, b"", RPC_TIMEOUT_SECONDS)
            except EtcdError as failed:
                if failed.code is Code.FAILED_PRECONDITION:
                    raise
                if failed.code is not Code.UNIMPLEMENTED:  # earlier releases raise NOSPACE as learners too
                    raise LearnerNotReadyError from failed

    def is_learner_among_etcd_voters(self) -> bool:
        """Return whether this member is a learner beside etcd voters, whose writes it must not stop."""
        local = self._cluster.member(self._peers.member_id)
        return (local is None or local.is_learner) and self._has_go_etcd_voter()

    def _has_go_etcd_voter(self) -> bool:
        return self.may_have_go_etcd and any(map(self.may_be_etcd, self._cluster.voters))

    def _error_if_any_older_release(self) -> NotCapableError | None:
        for member in self._capabilities.members_without_capability(kinds.ETCD_TOKENS_CAPABILITY):
            return NotCapableError(
                f"twistedetcd: member {_member_name(member)} runs an earlier release, which stops at "
                "entries that Go etcd writes: upgrade it first"
            )
        return None

    def update(self) -> None:
        """Recompute whether any member may run Go etcd, and which members must get no raft messages."""
        members, appliers = self._cluster.members, self._cluster.appliers
        self.may_have_go_etcd = any(map(self.may_be_etcd, members))
        self._raft_node.intake.proposals.get_rejection_error = (
            self._proposal_rejection_error if self.may_have_go_etcd else None
        )
        self._peers.may_accept_proposal = self._may_accept_proposal if self.may_have_go_etcd else None
        self._peers.etcd_peer_ids = {member.id for member in members if self._capabilities.is_etcd(member.id)}
        excluded = self._peers.etcd_peer_ids if appliers else set()
        for member_id in sorted(excluded - self._peers.blocked_peer_ids):
            self._log.error(
                "not replicating to member {member}: Go etcd cannot run the applier plugins {appliers!r}; "
                "remove that member, or run twistedetcd in its place",
                member=f"{member_id:x}",
                appliers=appliers,
            )
        self._peers.blocked_peer_ids = excluded

    def _may_accept_proposal(self, sender: int, entry: Entry) -> bool:
        if not entry.type:
            return self._proposal_rejection_error(entry.data) is None
        # Only etcd knows its --max-learners. Above that, it rejects a change that the other members apply.
        etcd = self._peers.etcd_peer_ids
        if etcd and sender not in etcd and self._cluster.learners:
            changes = decode_conf_change(entry).as_v2().changes
            if any(change.type == ConfChangeType.ADD_LEARNER_NODE for change in changes):
                self._warn_once("dropping the addition of a second learner, which Go etcd may reject")
                return False
        return True

    def _proposal_rejection_error(self, data: bytes) -> EtcdError | None:
        """Return the error for a proposal that must not be appended, and report it to its origin."""
        earlier = self._error_if_any_older_release() if kinds.is_encoded_by_go_etcd(data) else None
        if earlier is not None and (
            is_bare_v2_request(data) or kinds.decode(data).kind not in kinds.SUPPORTED_KINDS
        ):
            self._warn_once(f"dropping requests from an etcd member: {earlier.message}")
            return earlier
        hazard = etcd_hazard_of_entry(data)
        error = None if hazard is None else self._error_if_any_go_etcd(hazard.value)
        if error is not None:
            self._warn_once(f"dropping transactions before they are appended: {error.message}")
            self._notify_proposer_of_rejection(kinds.request_id(data), error)
        return error

    def _notify_proposer_of_rejection(self, request_id: int, error: EtcdError) -> None:
        # A proposal may have passed through other members, but its id begins with 16 bits of its origin's id.
        # The client of etcd or of an earlier release, which lack this RPC, times out instead.
        body = request_id.to_bytes(8, "big") + error.message.encode()
        for member in self._cluster.members:
            if member.id & 0xFFFF == request_id >> 48:
                reported = self._peers.ask(member.id, PROPOSAL_REJECTED_RPC, body, RPC_TIMEOUT_SECONDS)
                reported.addErrback(lambda failure: failure.trap(EtcdError))

    def _handle_rejection_rpc(self, body: bytes) -> Deferred[bytes]:
        error = NotCapableError(body[8:].decode(errors="replace"))
        self._raft_node.intake.proposals.fail_forwarded_proposal(decode_uint64(body[:8]), error)
        return succeed(b"")

    def _may_send_message(self, message: Message) -> bool:
        if message.to in self._peers.blocked_peer_ids:
            return False
        harmful = (
            next(filter(_is_unsafe_for_go_etcd, message.entries), None)
            if message.type is MessageType.APP
            else None
        )
        if harmful is None:
            return True
        if harmful.index <= self._raft_node.applied_index:
            self._raft_node.drop_applied_entries()
        else:
            self._warn_once(
                f"not sending entry {harmful.index} to member {message.to:x}, because it could harm Go etcd; "
                "the member gets a snapshot once the others have committed the entry. Without a quorum, "
                "start the stopped members, or run twistedetcd in place of this one"
            )
        return False

    def _warn_once(self, problem: str) -> None:
        if problem not in self._logged_warnings:
            self._logged_warnings.add(problem)
            self._log.warn("{problem}", problem=problem)

    def _may_send_log_or_snapshot(self, message: Message) -> bool:
        self._capabilities.refresh(message.to)  # the transport answers for etcd synchronously
        if message.to in self._peers.blocked_peer_ids:
            return False
        return not message.entries or message.index >= self._last_withheld_index_by_member.get(message.to, 0)

    def _refresh_peer_capabilities(self) -> None:
        for member in sorted(self._peers.connected() - {self._peers.member_id}):
            self._capabilities.refresh(member)
        self.update()

    def _on_capabilities_reply(self, member: int) -> None:
        if not self._capabilities.is_etcd(member):
            self._last_withheld_index_by_member.pop(member, None)
        elif member not in self._last_withheld_index_by_member:
            self._last_withheld_index_by_member[member] = self._raft_node.drop_applied_entries()
        self.update()


def _is_unsafe_for_go_etcd(entry: Entry) -> bool:
    """Return whether etcd must get an entry's effect in a snapshot, which would not save a lost key."""
    if entry.type or not entry.data:
        return False
    try:
        return etcd_hazard_of_entry(entry.data) not in (None, EtcdHazard.LOST_KEY)
    except (DecodeError, ValueError):
        return False  # only etcd logs what this server cannot decode


def _member_name(member: Member) -> str:
    return member.name or f"{member.id:x}"
