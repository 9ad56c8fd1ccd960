"""Internal KV, lease and watch calls, on which locks and elections are built."""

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
    """Makes internal calls that are validated and authorized like a client's."""

    _call: Any = None

    def __init__(self, member: EtcdServer, access: Access, lease: LeaseAPI) -> None:
        self.member = member
        self._kv = KV(member, access, OPERATIONS_MAX)
        self._lease = lease

    def of(self, call: Any) -> LocalCalls:
        """Return a copy that uses the credentials of ``call``."""
        bound = copy(self)
        bound._call = call
        return bound

    def txn(self, request: TxnRequest) -> Deferred[TxnResponse]:
        """Execute a transaction; raise `EtcdError` if it is rejected."""
        asked: Any = _InternalCall(TxnResponse, self._call)
        self._kv.txn(asked, request.SerializeToString(), request)
        answer: Deferred[TxnResponse] = asked.answer
        return answer

    async def get(self, request: RangeRequest) -> TxnResponse:
        """Perform a linearizable read as a single-operation transaction."""
        return await self.txn(TxnRequest(success=[RequestOp(request_range=request)]))

    async def grant(self, ttl_seconds: int) -> int:
        """Grant a lease and return its ID; raise `EtcdError` if it is rejected."""
        request = LeaseGrantRequest(TTL=ttl_seconds)
        asked: Any = _InternalCall(LeaseGrantResponse, self._call)
        self._lease.grant(asked, request.SerializeToString(), request)
        response: LeaseGrantResponse = await asked.answer
        return response.ID

    def gone(self, key: bytes, revision: int) -> Deferred[None]:
        """
        Fires once a key that existed at ``revision`` was deleted.  It may be cancelled.

        It also fires if the revisions to look at were compacted, so read the key again.
        """
        gone = _DeletionWaiter()
        watches = self.member.watches
        watch = watches.watch(key, None, gone, revision + 1, None, _DELETES)
        # However the wait ends, the watch is not needed any longer.
        return gone.told.addBoth(_ended, watches, watch)


def _ended(result: Any, watches: Any, watch: Any) -> Any:
    watches.cancel(watch)
    return result


class _InternalCall:
    """An internal call made on behalf of a client call; ``answer`` fires with the response."""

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
class _DeletionWaiter:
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
