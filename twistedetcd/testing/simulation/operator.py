"""
A simulated operator that adds, promotes, removes and defragments members and transfers leadership.

A change's outcome may be unknown, so each step first reconciles machines with the member list. A member
without a machine (its MemberAdd response was lost) is removed, and a removed member's machine is retired.
"""

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    DefragmentRequest,
    DefragmentResponse,
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MoveLeaderRequest,
)
from twistedetcd.testing.simulation.caller import Caller, CallOutcome
from twistedetcd.testing.simulation.cluster import Cluster, joining_config
from twistedetcd.testing.simulation.machine import Machine

EXTRA_MEMBERS_MAX = 2
"""Maximum number of members above the initial cluster size."""
REQUEST_ATTEMPTS_MAX = 20
"""Maximum attempts per operation."""
RETRY_DELAY_SECONDS = 1.0
"""How long to wait between two tries."""
DEFRAGMENT_TIMEOUT_SECONDS = 20.0


class MembershipOperator:
    """
    A client that makes one membership change at a time.

    Args:
        caller: Makes the calls.
        cluster: The cluster that it changes.

    Attributes:
        is_changing_membership: Whether a change is in progress.
        defragmentation_count: How many defragmentations have succeeded.
    """

    def __init__(self, caller: Caller, cluster: Cluster) -> None:
        self._caller = caller
        self._cluster = cluster
        self._random = caller.world.random("operator")
        self._initial_cluster_size = len(cluster.machines)
        self.is_changing_membership = False
        self.defragmentation_count = 0

    def change_membership(self) -> None:
        """Add or remove a member, unless a change is already in progress."""
        if not self.is_changing_membership:
            self._start_membership_change(self._add_or_remove_member())

    def start_membership_reconciliation(self) -> None:
        """Reconcile the machines with the member list, unless a change is in progress."""
        if not self.is_changing_membership:
            self._start_membership_change(self._reconcile_membership())

    def transfer_leadership(self, candidates: Sequence[Machine] = ()) -> None:
        """Ask the leader to transfer leadership to a random one of the candidates, or of all members."""
        leader = self._cluster.leader()
        if leader is not None:
            target = self._random.choice(candidates or self._cluster.machines).member_id
            self._caller.ask(leader, MoveLeaderRequest(targetID=target))

    def defragment(self, machine: Machine) -> None:
        """Ask a member to defragment its backend."""

        def count(outcome: CallOutcome) -> None:
            self.defragmentation_count += isinstance(outcome, DefragmentResponse)

        self._caller.ask(machine, DefragmentRequest(), DEFRAGMENT_TIMEOUT_SECONDS).addCallback(count)

    def _start_membership_change(self, work: Any) -> None:
        self.is_changing_membership = True

        def on_membership_change_finished(result: object) -> None:
            self.is_changing_membership = False
            if isinstance(result, Failure):
                self._caller.world.problem("", f"the operator failed: {result.getTraceback()}")

        Deferred.fromCoroutine(work).addBoth(on_membership_change_finished)

    async def _send_request_with_retries(self, request: Any) -> CallOutcome:
        serving = [machine for machine in self._cluster.machines if machine.is_serving]
        return await self._caller.ask(self._random.choice(serving or self._cluster.machines), request, 8.0)

    async def _list_members(self) -> Sequence[Member]:
        """Return the member list, or an empty sequence if every attempt fails."""
        for _ in range(REQUEST_ATTEMPTS_MAX):
            response = await self._send_request_with_retries(MemberListRequest(linearizable=True))
            if isinstance(response, MemberListResponse):
                return response.members
            await self._caller.pause(RETRY_DELAY_SECONDS)
        return ()

    async def _reconcile_membership(self) -> Sequence[Member]:
        """Retire unused machines, remove members without one, promote learners and disarm alarms."""
        members = await self._list_members()
        if not members:
            return ()
        ids = {member.ID for member in members}
        for machine in list(self._cluster.machines):
            if machine.member_id not in ids:
                self._cluster.retire(machine)
        known = {machine.member_id for machine in self._cluster.machines}
        for member in members:
            if member.ID not in known:
                await self._send_request_with_retries(MemberRemoveRequest(ID=member.ID))
            elif member.isLearner:
                await self._send_request_with_retries(MemberPromoteRequest(ID=member.ID))
        await self._disarm_alarms()
        return members

    async def _disarm_alarms(self) -> None:
        """Disarm all alarms; a member raises its alarm again if the cause persists."""
        # Even a healthy cluster can refuse a call: a member that has restarted does not know our token.
        for _ in range(REQUEST_ATTEMPTS_MAX):
            if await self._try_to_disarm_alarms():
                return
            await self._caller.pause(RETRY_DELAY_SECONDS)

    async def _try_to_disarm_alarms(self) -> bool:
        response = await self._send_request_with_retries(AlarmRequest())
        if not isinstance(response, AlarmResponse):
            return False
        for alarm in response.alarms:
            disarm = AlarmRequest(action=AlarmRequest.DEACTIVATE, alarm=alarm.alarm, memberID=alarm.memberID)
            if not isinstance(await self._send_request_with_retries(disarm), AlarmResponse):
                return False
        return True

    async def _add_or_remove_member(self) -> None:
        members = await self._reconcile_membership()
        if not members:
            return
        if len(members) >= self._initial_cluster_size + EXTRA_MEMBERS_MAX or (
            len(members) > self._initial_cluster_size and self._random.random() < 0.6
        ):
            await self._remove_member(self._random.choice(members))
        else:
            await self._add_voter()

    async def _remove_member(self, member: Member) -> None:
        await self._send_request_with_retries(MemberRemoveRequest(ID=member.ID))
        await self._reconcile_membership()

    async def add_member(self, as_learner: bool) -> bool:
        """Try to add a member, and a machine for it; return whether that succeeded."""
        cluster = self._cluster
        name, url = cluster.next_name()
        request = MemberAddRequest(peerURLs=[url], isLearner=as_learner)
        response = await self._send_request_with_retries(request)
        if not isinstance(response, MemberAddResponse):
            return False
        others = {
            member.name or f"{member.ID:x}": member.peerURLs[0]
            for member in response.members
            if member.ID != response.member.ID
        }
        cluster.add(joining_config(name, url, others, *cluster.flags), response.member.ID)
        return True

    async def _add_voter(self) -> None:
        as_learner = self._random.random() < 0.5
        if await self.add_member(as_learner) and as_learner:
            for _ in range(REQUEST_ATTEMPTS_MAX):
                await self._caller.pause(RETRY_DELAY_SECONDS)
                members = await self._reconcile_membership()
                if not any(member.isLearner for member in members):
                    return
