"""Wiring and lifecycle of a running member's automatic membership changes."""

from __future__ import annotations

from typing import NamedTuple

from twisted.internet.defer import CancelledError, Deferred, succeed

from twistedetcd.cluster.member import Member
from twistedetcd.errors import Code, EtcdError, StoppedError
from twistedetcd.server.auto.admission import Admission
from twistedetcd.server.auto.leader import LeaderContext
from twistedetcd.server.auto.messages import (
    CHANGE_REQUEST,
    STATUS_REQUEST,
    ChangeRequest,
    ChangeResponse,
    Requester,
    RequestError,
    SendFunction,
    State,
    Status,
    decode,
    encode,
)
from twistedetcd.server.auto.promotion import NOT_IN_AUTO_MODE, PromotionHandler, PromotionRequester
from twistedetcd.server.auto.seeds import Seeds
from twistedetcd.util.timer import Timer

AUTO_CHANGE_RPC = "auto-change"
"""The peer RPC that forwards a `ChangeRequest` to the leader."""
POLL_SECONDS = 1.0


class AutoOptions(NamedTuple):
    """What a member in this mode knows from its flags and its data directory."""

    seeds: Seeds
    token: str
    learners_max: int
    identity: str
    initial_members: tuple[Member, ...]
    """Empty unless this member is one of those that formed the cluster."""


class AutoMembership:
    """
    Responds to members without data, and asks for this member's promotion.

    Attributes:
        promotion: Tells when this member has become a voter.
    """

    def __init__(self, context: LeaderContext, options: AutoOptions, send: SendFunction) -> None:
        self._context = context
        self._options = options
        self._admission = Admission(
            context, options.seeds, Requester(context.clock, send), options.learners_max
        )
        PromotionHandler(context, options.seeds)
        self.promotion = PromotionRequester(context, options.identity)
        self._poll_timer = Timer(context.clock)
        self._changes_in_flight: list[Deferred[bytes]] = []
        context.peers.rpc.handlers[AUTO_CHANGE_RPC] = self._handle_change_rpc

    def start(self) -> None:
        """Run the periodic checks now and every second."""
        self._poll_timer.start(POLL_SECONDS, self.start)
        self._admission.observe_peers()
        self._context.refresh_waits()
        self.promotion.poll()

    def stop(self) -> None:
        """Cancel the timer, and the requests that this member is handling as the leader."""
        self._poll_timer.stop()
        for change in list(self._changes_in_flight):
            change.cancel()

    def respond(self, kind: str, body: bytes) -> Deferred[bytes]:
        """Handle a request on the peer port; see `twistedetcd.server.auto.messages.Responder`."""
        if kind == CHANGE_REQUEST:
            decode(ChangeRequest, body)
            return Deferred.fromCoroutine(self._forward_to_leader(body))
        if kind != STATUS_REQUEST:
            raise RequestError("unknown request")
        options, context = self._options, self._context
        status = Status(
            State.MEMBER,
            options.identity,
            options.token,
            cluster_id=context.peers.cluster_id,
            members=tuple(context.cluster.members),
            initial_members=options.initial_members,
            cluster_version=context.cluster.version,
        )
        return succeed(encode(status))

    async def _forward_to_leader(self, body: bytes) -> bytes:
        try:
            return await self._context.peers.rpc.call_leader(AUTO_CHANGE_RPC, body, at_most_once=True)
        except EtcdError as error:
            if error.code is Code.UNIMPLEMENTED:
                return encode(ChangeResponse(reason=f"{NOT_IN_AUTO_MODE}, or it is Go etcd"))
            return encode(ChangeResponse(reason=error.message))

    def _handle_change_rpc(self, body: bytes) -> Deferred[bytes]:
        def forget(result: bytes) -> bytes:
            self._changes_in_flight.remove(change)
            return result

        change = Deferred.fromCoroutine(self._handle_change(body))
        self._changes_in_flight.append(change)
        return change.addBoth(forget)

    async def _handle_change(self, body: bytes) -> bytes:
        try:
            request = decode(ChangeRequest, body)
            if (request.cluster_id, request.token) != (self._context.peers.cluster_id, self._options.token):
                return encode(
                    ChangeResponse(reason="the leader has another cluster ID or --initial-cluster-token")
                )
            return encode(await self._admission.handle(request))
        except RequestError as error:
            return encode(ChangeResponse(reason=str(error)))
        except CancelledError:
            raise StoppedError from None
