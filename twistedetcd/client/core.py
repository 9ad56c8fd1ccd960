"""The part of the client on which locks, elections, mirrors, transactions and recipes are built."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from random import SystemRandom
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedetcd.client.admin import AdminClient
from twistedetcd.client.channel import CALL_TIMEOUT_SECONDS
from twistedetcd.client.lease import LEASE_GRANT_RPC_PATH, Lease
from twistedetcd.client.turns import Queues
from twistedetcd.client.txn import (
    EventKind,
    SortField,
    as_bytes,
    as_number,
    as_positive_number,
    check_parts,
    range_of,
    read_request,
    watch_filters,
)
from twistedetcd.client.waiting import (
    EnterableDeferred,
    closed_channel_error,
    require_reactor_thread,
)
from twistedetcd.client.watch import Watch
from twistedetcd.errors import CompactedError
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
)
from twistedetcd.util.tracebacks import drop_traceback

KV_SERVICE = "/etcdserverpb.KV/"
RANGE_PATH, PUT_PATH = KV_SERVICE + "Range", KV_SERVICE + "Put"
RPC_RETRY_PAUSE_SECONDS = 0.2
LEASE_REGRANT_TIMEOUT_SECONDS_MIN = 0.5


class OpenResource(Protocol):
    """A lease, watch, mirror or claim, which closing its client stops."""

    @property
    def ended(self) -> Deferred[Any]:
        """A Deferred that fires once the resource has ended."""

    def stop(self) -> None:
        """End the resource without a request to the cluster."""


class CoreClient(AdminClient):
    """The methods of `EtcdClient` for keys, watches and leases."""

    def __init__(self, channel: IChannel, clock: IReactorTime) -> None:
        super().__init__(channel, clock)
        self._fast_path_get_function = getattr(channel, "get", None)
        self._fast_path_put_function = getattr(channel, "put", None)
        """Fast paths for single-key requests, which only the in-process channel provides."""
        self.jitter: Callable[[], float] = getattr(channel, "jitter", SystemRandom().random)
        self._resources_to_close: dict[OpenResource, None] = {}
        self._turn_queues: Queues = {}
        self._parent_client: CoreClient | None = None
        """The client from which `EtcdClient.prefixed` created this one."""
        self._was_close_called = False

    @property
    def _is_closing(self) -> bool:
        """Whether leases end because this client or its parent is closing, and so must not be replaced."""
        return self._was_close_called or (self._parent_client is not None and self._parent_client._is_closing)

    def _register_for_close[OpenResourceT: OpenResource](self, resource: OpenResourceT) -> OpenResourceT:
        """Register a lease, watch, mirror or claim so that closing the client stops it."""
        self._resources_to_close[resource] = None
        # Avoid `Lease.ended`: once that is used, the lease assumes that the application learns of a loss.
        ended = resource._lease_ended_signal.wait() if isinstance(resource, Lease) else resource.ended
        ended.addCallback(lambda _: self._unregister_from_close(resource))
        if self._parent_client is not None:
            self._parent_client._register_for_close(resource)
        return resource

    def _unregister_from_close(self, resource: OpenResource) -> None:
        if isinstance(resource, Lease) and resource.is_revoking:
            revoked = resource._revocation_ended_signal.wait()
            revoked.addCallback(lambda _: self._resources_to_close.pop(resource, None))
        else:
            self._resources_to_close.pop(resource, None)

    def get(
        self, key: str | bytes, revision: int = 0, serializable: bool = False
    ) -> Deferred[KeyValue | None]:
        """
        Read a key.

        Args:
            key: The key to read.
            revision: The revision to read at; defaults to the current one.
            serializable: Read the member's local, possibly stale state instead of making a linearizable read.

        Returns:
            The key's ``KeyValue``, or ``None`` if the key does not exist.
        """
        if self._fast_path_get_function is not None and not (revision or serializable):
            require_reactor_thread(self.clock)
            found: Deferred[KeyValue | None] | None = self._fast_path_get_function(
                key if type(key) is bytes else as_bytes(key, "a key")
            )
            if found is not None:
                return found
        request = RangeRequest(**range_of(key, None))
        if revision:
            request.revision = revision
        if serializable:
            request.serializable = True
        return self.call(RANGE_PATH, request).addCallback(_first_key_value_or_none)

    def range(
        self,
        key: str | bytes,
        end: str | bytes | None = None,
        revision: int = 0,
        limit: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
        *,
        count_only: bool = False,
        sort_by: SortField = "key",
        descending: bool = False,
    ) -> Deferred[RangeResponse]:
        """
        Read a range of keys.  To read a prefix, call ``range(*prefix(b"jobs/"))``.

        Args:
            key: The start of the range, inclusive.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            revision: The revision to read at; defaults to the current one.
            limit: Maximum number of keys; 0 for no limit.  The response's ``more`` is set if keys remain.
            keys_only: Omit the values.
            serializable: Read the member's local, possibly stale state instead of making a linearizable read.
            count_only: Omit the keys too, leaving only the response's ``count``.
            sort_by: The field to order by, before ``limit`` applies.  The member then reads the whole range.
            descending: Reverse the order.
        """
        request = read_request(
            key,
            end,
            sort_by,
            descending,
            count_only=count_only,
            revision=revision,
            limit=limit,
            keys_only=keys_only,
            serializable=serializable,
        )
        return self.call(RANGE_PATH, request)

    async def scan(
        self, key: str | bytes, end: str | bytes, revision: int = 0, page_size: int = 1000
    ) -> AsyncIterator[KeyValue]:
        """
        Iterate over the keys in [``key``, ``end``) at one revision, reading ``page_size`` keys at a time.

        Raises:
            CompactedError: The revision was compacted before the last page was read.
        """
        async for page in self._iterate_range_pages(key, end, revision, page_size):
            for record in page:
                yield record

    async def _iterate_range_pages(
        self, key: str | bytes, end: str | bytes, revision: int, size: int
    ) -> AsyncIterator[Sequence[KeyValue]]:
        while True:
            page = await self.range(key, end, revision, size)
            yield page.kvs
            if not page.more:
                return
            key, revision = page.kvs[-1].key + b"\0", revision if revision > 0 else page.header.revision

    def put(
        self, key: str | bytes, value: str | bytes, lease: int = 0, *, ttl_seconds: int | None = None
    ) -> Deferred[int]:
        """
        Set the value of a key.

        Args:
            key: The key to write.
            value: The new value.
            lease: The ID of a lease to attach the key to.  The key is deleted when the lease expires.
            ttl_seconds: Instead of ``lease``: delete the key after this time, even if the client has gone.

        Returns:
            The revision of the write.
        """
        key, value = as_bytes(key, "a key"), as_bytes(value, "a value")
        if ttl_seconds is not None:
            grant = expiry_grant_request(ttl_seconds, lease)
            return self.call(LEASE_GRANT_RPC_PATH, grant).addCallback(
                lambda granted: self.put(key, value, granted.ID)
            )
        if lease:
            lease = as_number(lease, "a lease")
        if self._fast_path_put_function is not None:
            require_reactor_thread(self.clock)
            done: Deferred[int] | None = self._fast_path_put_function(key, value, lease)
            if done is not None:
                return done
        request = PutRequest(key=key, value=value, lease=lease)
        return self.call(PUT_PATH, request).addCallback(_header_revision)

    def delete(self, key: str | bytes, end: str | bytes | None = None) -> Deferred[int]:
        """Delete a key, or the range [``key``, ``end``), and return the number of keys deleted."""
        request = DeleteRangeRequest(**range_of(key, end))
        return self.call(KV_SERVICE + "DeleteRange", request).addCallback(lambda response: response.deleted)

    def swap(self, key: str | bytes, value: str | bytes, lease: int = 0) -> Deferred[KeyValue | None]:
        """Set the value of a key like `put`, and return the record that it replaced, or ``None``."""
        key, value, lease = as_bytes(key, "a key"), as_bytes(value, "a value"), as_number(lease, "a lease")
        return self.call(PUT_PATH, PutRequest(key=key, value=value, lease=lease, prev_kv=True)).addCallback(
            lambda response: response.prev_kv if response.HasField("prev_kv") else None
        )

    def pop(self, key: str | bytes, end: str | bytes | None = None) -> Deferred[list[KeyValue]]:
        """Delete a key, or the range [``key``, ``end``), and return the deleted records."""
        request = DeleteRangeRequest(**range_of(key, end), prev_kv=True)
        return self.call(KV_SERVICE + "DeleteRange", request).addCallback(
            lambda response: list(response.prev_kvs)
        )

    def txn(
        self, conditions: Iterable[Compare], then: Iterable[RequestOp], otherwise: Iterable[RequestOp] = ()
    ) -> Deferred[TxnResponse]:
        """
        Atomically execute ``then`` if all ``conditions`` hold, or else ``otherwise``.

        All writes share one revision.  Build conditions and operations with `twistedetcd.client.txn`.

        Returns:
            The response: ``succeeded`` is true if the conditions held; ``responses`` has each result.
        """
        conditions, then, otherwise = check_parts(conditions, then, otherwise)
        return self.call(KV_SERVICE + "Txn", TxnRequest(compare=conditions, success=then, failure=otherwise))

    def compact(self, revision: int) -> Deferred[None]:
        """Discard the history of all keys before a revision."""
        request = CompactionRequest(revision=revision)
        return self.call(KV_SERVICE + "Compact", request).addCallback(lambda _: None)

    def watch(
        self,
        key: str | bytes,
        end: str | bytes | None = None,
        revision: int = 0,
        prev_kv: bool = False,
        *,
        only: EventKind | None = None,
    ) -> Watch:
        """
        Watch a key or a range of keys for changes.

        Args:
            key: The key, or the inclusive start of the range.
            end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.
            revision: The first revision to report; by default only future changes are reported.
            prev_kv: Include the previous key-value pair in each event.
            only: ``"put"`` or ``"delete"``, to have the member send only events of that kind.
        """
        request = WatchCreateRequest(
            **range_of(key, end), start_revision=revision, prev_kv=prev_kv, filters=watch_filters(only)
        )
        watch = Watch(self.channel, self.clock, request)
        self._register_for_close(watch._watch_stream)
        return watch

    @contextmanager
    def _watch_after(
        self, revision: int, key: bytes, end: bytes | None = None, only: EventKind | None = None
    ) -> Iterator[Watch]:
        """
        Watch for changes after a read's ``revision``, until the end of the block.

        The block ends without an error if the store has compacted that revision, or has gone below it.  The
        caller must then read again, which covers the missed events.
        """
        request = WatchCreateRequest(
            **range_of(key, end), start_revision=revision + 1, filters=watch_filters(only)
        )
        watch = Watch(self.channel, self.clock, request, reached_revision=revision)
        self._register_for_close(watch._watch_stream)
        try:
            yield watch
        except CompactedError as error:
            drop_traceback(error)
        finally:
            watch.cancel()

    def lease(self, ttl_seconds: int) -> EnterableDeferred[Lease]:
        """Grant a lease and keep it alive in the background.  An ``async with`` block revokes it."""
        require_reactor_thread(self.clock)
        if isinstance(ttl_seconds, float):  # protobuf's error would not name the argument
            as_number(ttl_seconds, "ttl_seconds")
        return EnterableDeferred(
            Deferred.fromCoroutine(self._grant_lease(LeaseGrantRequest(TTL=ttl_seconds)))
        )

    async def _grant_lease(self, request: LeaseGrantRequest) -> Lease:
        path, requested_at = LEASE_GRANT_RPC_PATH, self.clock.seconds()
        granted = await self.call(path, request)
        if (waited := self.clock.seconds() - requested_at) >= granted.TTL / 2:
            # After an outage, too little of the TTL may be left for a renewal, so grant another lease.
            # The second grant gets what the first has left of the default call timeout.
            requested_at = self.clock.seconds()
            granted = await self.channel.call(
                path, request, max(LEASE_REGRANT_TIMEOUT_SECONDS_MIN, CALL_TIMEOUT_SECONDS - waited)
            )
        if self._is_closing:  # closing would not revoke this lease, so it must get no keys
            raise closed_channel_error(self.channel)
        return self._register_for_close(
            Lease(self.channel, self.clock, granted.ID, granted.TTL, requested_at)
        )

    def pause(self) -> Deferred[None]:
        """Wait briefly before retrying an RPC whose outcome is unknown."""
        return deferLater(self.clock, RPC_RETRY_PAUSE_SECONDS)


def expiry_grant_request(ttl_seconds: int, lease: int) -> LeaseGrantRequest:
    """Return the lease request for a write with ``ttl_seconds``; raise `ValueError` if ``lease`` is set."""
    if lease:
        raise ValueError("pass either lease or ttl_seconds, not both")
    return LeaseGrantRequest(TTL=as_positive_number(ttl_seconds, "ttl_seconds"))


def _first_key_value_or_none(response: RangeResponse) -> KeyValue | None:
    return response.kvs[0] if response.kvs else None


def _header_revision(response: Any) -> int:
    revision: int = response.header.revision
    return revision
