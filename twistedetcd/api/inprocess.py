"""Calls of the API made in the process, without a client: locks and elections consist of these."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from typing import Any

from twisted.internet.defer import Deferred
from zope.interface import implementer

from twistedetcd.api.rpc.kv import KV
from twistedetcd.api.rpc.lease import LeaseAPI
from twistedetcd.api.security.access import Access
from twistedetcd.errors import Code, EtcdError
from twistedetcd.interfaces import IWatchReceiver
from twistedetcd.mvcc.events import Options
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.server.member import EtcdServer

OPERATIONS_MAX = 10  # more than any transaction of a lock or an election has
_DELETES = Options(puts=False)


class LocalCalls:
    """
    Makes calls on one member, checked and carried out like a client's.

    Args:
        member: The member.
        access: Lets callers through.
        lease: The member's lease calls.
    """

    _call: Any = None

    def __init__(self, member: EtcdServer, access: Access, lease: LeaseAPI) -> None:
        self.member = member
        self._kv = KV(member, access, OPERATIONS_MAX)
        self._lease = lease

    def of(self, call: Any) -> LocalCalls:
        """The same in the name of whoever makes a call."""
        bound = copy(self)
        bound._call = call
        return bound

    def txn(self, request: TxnRequest) -> Deferred[TxnResponse]:
        """
        Carry out a transaction.

        Raises:
            EtcdError: The transaction was refused.
        """
        asked: Any = _Asked(TxnResponse, self._call)
        self._kv.txn(asked, request.SerializeToString(), request)
        answer: Deferred[TxnResponse] = asked.answer
        return answer

    async def get(self, request: RangeRequest) -> TxnResponse:
        """Read by a transaction whose only operation is this read; linearizable."""
        return await self.txn(TxnRequest(success=[RequestOp(request_range=request)]))

    async def grant(self, ttl_seconds: int) -> int:
        """
        Grant a lease; returns its id.

        Raises:
            EtcdError: It was refused.
        """
        request = LeaseGrantRequest(TTL=ttl_seconds)
        asked: Any = _Asked(LeaseGrantResponse, self._call)
        self._lease.grant(asked, request.SerializeToString(), request)
        response: LeaseGrantResponse = await asked.answer
        return response.ID

    def gone(self, key: bytes, revision: int) -> Deferred[None]:
        """
        Fires once a key that existed at ``revision`` was deleted.  It may be cancelled.

        It also fires if the revisions to look at were compacted, so read the key again.
        """
        gone = _Gone()
        watches = self.member.watches
        watch = watches.watch(key, None, gone, revision + 1, None, _DELETES)
        # However the wait ends, the watch is not needed any longer.
        return gone.told.addBoth(_ended, watches, watch)


def _ended(result: Any, watches: Any, watch: Any) -> Any:
    watches.cancel(watch)
    return result


class _Asked:
    """A call without a client, made for another call: the answer comes through ``answer``."""

    done = False
    on_cancelled: Callable[[], None] | None = None

    def __init__(self, response: Any, call: Any) -> None:
        self._response = response
        self.request, self.connection = call.request, call.connection
        self.answer: Deferred[Any] = Deferred()

    def reply(self, message: bytes) -> None:
        """See `twistedetcd.server.wait.Waiter`."""
        self.answer.callback(self._response.FromString(message))

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        """See `twistedetcd.protocols.grpc.calls.Call`."""
        self.reply(b"".join(parts))

    def fail(self, code: Code, message: str) -> None:
        """See `twistedetcd.server.wait.Waiter`."""
        self.answer.errback(EtcdError.told(code, message))


@implementer(IWatchReceiver)
class _Gone:
    """Waits for one key to be deleted."""

    ready = True

    def __init__(self) -> None:
        self.told: Deferred[None] = Deferred()

    def changed(self, watches: Sequence[Any], batch: Any) -> Sequence[Any]:
        if not self.told.called:
            self.told.callback(None)
        return ()

    def compacted(self, watch: Any, compact_revision: int) -> None:
        self.changed((), None)
