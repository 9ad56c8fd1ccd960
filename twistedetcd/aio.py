"""
The asyncio client and embedded member::

    async with aio.connect("127.0.0.1:2379") as client:
        await client.put("greeting", "hello")

A client works in any event loop, and in several.  Cancelling a task cancels its call, so `asyncio.timeout`
applies to everything.  A cancelled write may still take effect.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
)
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Concatenate, NamedTuple, ParamSpec, Self, TypeVar, Unpack

from twisted.internet.defer import CancelledError, Deferred

from twistedetcd.bridge import handles
from twistedetcd.bridge.session import EmbeddedMember, open_session_per_process
from twistedetcd.bridge.thread import ReactorJob, ReactorThread
from twistedetcd.client import election, lock, stm
from twistedetcd.client.client import ConnectOptions, EtcdClient
from twistedetcd.client.queue import DEFAULT_LEASE_TTL_SECONDS, Holder
from twistedetcd.config import Config
from twistedetcd.config.options import Options
from twistedetcd.errors import EtcdError, SessionExpiredError
from twistedetcd.pb.kv_pb2 import Event, KeyValue

__all__ = ["Client", "Election", "HeldLock", "Leadership", "Lease", "Lock", "Member", "Mirror", "Stream"]
__all__ += ["Transaction", "Watch", "connect", "serve"]

T = TypeVar("T")
H = TypeVar("H", bound=Holder)
P = ParamSpec("P")


def _resolve_pending_futures(futures: list[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)


def _resolve_futures_threadsafe(loop: asyncio.AbstractEventLoop, futures: list[asyncio.Future[None]]) -> None:
    with suppress(RuntimeError):  # the loop is closed, so nothing is waiting
        loop.call_soon_threadsafe(_resolve_pending_futures, futures)


async def _await_reactor_job(job: ReactorJob[T]) -> T:
    """Await a call in the reactor's thread, propagating cancellation between asyncio and Twisted."""
    loop = asyncio.get_running_loop()
    done = loop.create_future()
    try:
        job.start(partial(job.thread.add_to_callback_batch, _resolve_futures_threadsafe, loop, done))
        await done
    except BaseException:
        job.cancel()
        raise
    try:
        return job.result()
    except CancelledError:
        raise asyncio.CancelledError from None


async def _await_job_and_convert(job: ReactorJob[Any], convert: Callable[[Any], T]) -> T:
    return convert(await _await_reactor_job(job))


async def _join_thread(thread: ReactorThread) -> None:
    await asyncio.wrap_future(thread.finished)
    thread.join()


def _wrap_as_asyncio_method(
    method: Callable[Concatenate[EtcdClient, P], Deferred[T]],
) -> Callable[Concatenate[Client, P], Coroutine[Any, Any, T]]:
    """Wrap a method of the Twisted client as an asyncio coroutine method."""
    bind = handles.make_call_binder(method)

    async def call_client_method(self: Client, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        thread, client, _ = self._get_client_session()
        return await _await_reactor_job(ReactorJob(thread, bind(client, *arguments, **keywords)))

    handles.copy_method_metadata(call_client_method, method)
    return call_client_method


class Stream(handles.BaseStream[T]):
    """An asynchronous iterator over watch, mirror or election updates. Cancelling a wait loses no item."""

    async def next(self) -> T | None:
        """Wait for the next item, or return ``None`` at the end."""
        item = self._pop_buffered_item()
        try:
            while item is None and await _await_reactor_job(self._make_wait_for_items_job()):
                item = self._pop_buffered_item()
        finally:
            del self  # a traceback must not keep an abandoned loop alive
        return item

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            item = await self.next()
        finally:
            del self  # a traceback must not keep an abandoned loop alive
        if item is None:
            raise StopAsyncIteration
        return item


class Watch(handles.BaseWatch, Stream[Event]):
    """
    A watch that yields events once and in order.  Raises `CompactedError` if some were compacted.

    It ends with ``cancel()``, at the end of its ``async with`` block, or once it is no longer referenced.
    """

    async def __aenter__(self) -> Self:
        await _await_reactor_job(self._make_wait_created_job())
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.cancel()


class Mirror(handles.BaseMirror):
    """A local copy of a key range.  Iterating is optional, and yields the existing keys, then all changes."""

    @property
    def records(self) -> Mapping[bytes, KeyValue]:
        """The mirrored records by key, all at one revision. Raises the mirror's error if it has failed."""
        if (records := self._records_if_loaded()) is None:
            raise RuntimeError("the mirror is not loaded: use async with, or await wait_synced() first")
        return records

    async def wait_synced(self) -> None:
        """Wait until the initial keys are loaded."""
        await _await_reactor_job(self._make_wait_synced_job())

    def __aiter__(self) -> Stream[Event]:
        return Stream(self._create_event_queue())

    async def __aenter__(self) -> Self:
        await self.wait_synced()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.cancel()


class Lease(handles.BaseLease):
    """A lease that is kept alive until its ``async with`` block revokes it.  Pass its ``id`` to ``put``."""

    async def revoke(self) -> None:
        """Revoke the lease, which deletes all keys attached to it."""
        if not self.is_over:
            await _await_reactor_job(ReactorJob(self._reactor_thread, self._lease.revoke))

    async def wait_ended(self) -> None:
        """Wait until the lease is revoked or has expired."""
        if not self.is_over:
            await _await_reactor_job(ReactorJob(self._reactor_thread, lambda: self._lease.ended))

    async def during(self, work: Awaitable[T]) -> T:
        """Return the result of ``work``, or cancel it and raise `SessionExpiredError` if the lease ends."""
        task = asyncio.ensure_future(work)
        if self.is_over:
            task.cancel()
        ended = asyncio.ensure_future(self.wait_ended())
        try:
            await asyncio.wait([task, ended], return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()
            ended.cancel()
            await asyncio.wait([task, ended])
        if self.is_over:
            raise SessionExpiredError from (None if task.cancelled() else task.exception())
        return task.result()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        try:
            await self.revoke()
        except EtcdError:
            if kind is None:  # the block's own exception takes precedence
                raise


class _LockOrLeadership(handles.BaseLockOrLeadershipHandle[H]):
    @property
    def lease(self) -> Lease:
        """The lease that backs this lock or leadership.  Once it expires, another client may take over."""
        return Lease(self._reactor_thread, self._lock_or_leadership.lease)

    async def release(self) -> None:
        """Release this lock or leadership.  This never affects a later acquisition."""
        await _await_reactor_job(ReactorJob(self._reactor_thread, self._lock_or_leadership.release))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if kind is None:
            await _await_reactor_job(ReactorJob(self._reactor_thread, self._verify_held_and_release))
        else:
            with suppress(EtcdError):  # the block's own exception takes precedence
                await _await_reactor_job(self._make_timed_release_job())


class HeldLock(_LockOrLeadership[lock.HeldLock]):
    """One acquisition of a lock, with its ``key``, fencing ``token`` and transaction ``guard``."""


class Leadership(_LockOrLeadership[election.Leadership]):
    """An election win, with its ``key``, ``token`` and ``guard``.  Leaving ``async with`` resigns."""

    async def proclaim(self, value: str | bytes) -> None:
        """Publish a new value to the observers, or raise `ElectionNotLeaderError`."""
        await _await_reactor_job(
            ReactorJob(self._reactor_thread, partial(self._lock_or_leadership.proclaim, value))
        )

    async def resign(self) -> None:
        """Let the next candidate become leader."""
        await self.release()


class Lock(handles.BaseLock):
    """A distributed mutex that tasks may share.  Leaving its block raises `LockLostError` if it was lost."""

    @property
    def held(self) -> HeldLock | None:
        """
        The `HeldLock` that the calling task acquired, or `None` if no task holds this ``Lock``.

        A task that has lost the lock still gets its own `HeldLock`. A task whose attempt failed gets
        `None`, and one that made no attempt gets the most recent holder's.
        """
        held = self._get_reactor_lock().held
        return None if held is None else HeldLock(self._get_client_session().thread, held)

    @property
    def lease(self) -> Lease | None:
        """The lease attached to the lock holder's key. The lock is lost if this lease expires."""
        return held.lease if (held := self.held) else None

    def acquire(self) -> Coroutine[Any, Any, HeldLock]:
        """Wait until the lock is acquired, and return a ``HeldLock`` with its key and fencing token."""
        # The attempt belongs to the calling task, even if asyncio.wait_for runs it in another one.
        return _await_job_and_convert(self._acquire(), partial(HeldLock, self._get_client_session().thread))

    def try_acquire(self) -> Coroutine[Any, Any, bool]:
        """Acquire the lock only if it has no holder and no waiters, and return whether that succeeded."""
        return _await_job_and_convert(self._try_acquire(), bool)

    async def release(self) -> None:
        """
        Release the caller's acquisition or, if it has not tried to acquire the lock, the current holder's.

        Does nothing if the lock is not held, or if the caller's own attempt failed or its lock was lost.

        Raises:
            RuntimeError: The call could also be meant for an earlier acquisition that was lost.
            EtcdError: The request failed.  The lock is released when its lease expires.
        """
        if held := self._get_reactor_lock()._ownership.choose_for_release():
            await HeldLock(self._get_client_session().thread, held).release()

    async def __aenter__(self) -> HeldLock:
        held = await self.acquire()
        self._get_reactor_lock()._ownership.enter_block(sys._getframe(1), held._lock_or_leadership)
        return held

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if held := self._get_reactor_lock()._ownership.leave_block(sys._getframe(1), kind is not None):
            await HeldLock(self._get_client_session().thread, held).__aexit__(kind)


class Election(handles.BaseElection):
    """A named leader election, which a client can campaign in or observe."""

    async def campaign(self, value: str | bytes) -> Leadership:
        """Become a candidate that publishes ``value``, and wait to be elected."""
        return Leadership(
            self._get_client_session().thread, await _await_reactor_job(self._make_campaign_job(value))
        )

    async def leader(self) -> KeyValue | None:
        """Return the current leader's key and value, or ``None`` if there is no leader."""
        return await _await_reactor_job(
            ReactorJob(self._get_client_session().thread, self._get_reactor_election().leader)
        )

    def observe(self) -> Stream[KeyValue]:
        """Yield the current leader's key and value, and again whenever either changes."""
        return Stream(self._create_leader_change_queue())


class Transaction(handles.BaseTransaction):
    """The reads and writes of a function passed to `Client.atomically`.  All reads see one revision."""

    async def get(self, key: str | bytes) -> bytes | None:
        """Return the value of a key, or ``None`` if the key does not exist."""
        return await _await_reactor_job(ReactorJob(self._reactor_thread, partial(self._transaction.get, key)))


class Client(handles.BaseClient):
    """An asyncio etcd client; see `connect`.  Keys and values may be ``str`` or bytes; results are bytes."""

    get = _wrap_as_asyncio_method(EtcdClient.get)
    range = _wrap_as_asyncio_method(EtcdClient.range)
    put = _wrap_as_asyncio_method(EtcdClient.put)
    delete = _wrap_as_asyncio_method(EtcdClient.delete)
    txn = _wrap_as_asyncio_method(EtcdClient.txn)
    compact = _wrap_as_asyncio_method(EtcdClient.compact)
    history = _wrap_as_asyncio_method(EtcdClient.history)
    diff = _wrap_as_asyncio_method(EtcdClient.diff)
    plan_revert = _wrap_as_asyncio_method(EtcdClient.plan_revert)
    revert = _wrap_as_asyncio_method(EtcdClient.revert)
    usage = _wrap_as_asyncio_method(EtcdClient.usage)
    top = _wrap_as_asyncio_method(EtcdClient.top)
    call = _wrap_as_asyncio_method(EtcdClient.call)
    snapshot = _wrap_as_asyncio_method(EtcdClient.snapshot)
    members = _wrap_as_asyncio_method(EtcdClient.members)
    add_member = _wrap_as_asyncio_method(EtcdClient.add_member)
    update_member = _wrap_as_asyncio_method(EtcdClient.update_member)
    promote_member = _wrap_as_asyncio_method(EtcdClient.promote_member)
    remove_member = _wrap_as_asyncio_method(EtcdClient.remove_member)
    status = _wrap_as_asyncio_method(EtcdClient.status)
    defragment = _wrap_as_asyncio_method(EtcdClient.defragment)
    alarms = _wrap_as_asyncio_method(EtcdClient.alarms)
    disarm = _wrap_as_asyncio_method(EtcdClient.disarm)
    enable_auth = _wrap_as_asyncio_method(EtcdClient.enable_auth)
    disable_auth = _wrap_as_asyncio_method(EtcdClient.disable_auth)
    users = _wrap_as_asyncio_method(EtcdClient.users)
    add_user = _wrap_as_asyncio_method(EtcdClient.add_user)
    delete_user = _wrap_as_asyncio_method(EtcdClient.delete_user)
    change_password = _wrap_as_asyncio_method(EtcdClient.change_password)
    user_roles = _wrap_as_asyncio_method(EtcdClient.user_roles)
    grant_role = _wrap_as_asyncio_method(EtcdClient.grant_role)
    revoke_role = _wrap_as_asyncio_method(EtcdClient.revoke_role)
    roles = _wrap_as_asyncio_method(EtcdClient.roles)
    add_role = _wrap_as_asyncio_method(EtcdClient.add_role)
    delete_role = _wrap_as_asyncio_method(EtcdClient.delete_role)
    role_permissions = _wrap_as_asyncio_method(EtcdClient.role_permissions)
    grant_permission = _wrap_as_asyncio_method(EtcdClient.grant_permission)
    revoke_permission = _wrap_as_asyncio_method(EtcdClient.revoke_permission)

    def scan(
        self, key: str | bytes, end: str | bytes, revision: int = 0, page_size: int = 1000
    ) -> Stream[KeyValue]:
        """Iterate over the keys in [``key``, ``end``) at one revision, reading ``page_size`` at a time."""
        thread, client, _ = self._get_client_session()
        return Stream(
            handles.CrossThreadBatchQueue(thread, client._iterate_range_pages(key, end, revision, page_size))
        )

    async def atomically(self, function: Callable[[Transaction], Awaitable[T] | T]) -> T:
        """Run ``function`` in an optimistic `Transaction`, retrying on conflict, and return its result."""
        thread, client, _ = self._get_client_session()
        transaction = stm.Transaction(client)
        while True:
            with transaction._suppress_errors_if_compacted():
                result = function(Transaction(thread, transaction))
                if isinstance(result, Awaitable):
                    result = await result
                if await _await_reactor_job(ReactorJob(thread, transaction._commit)):
                    return result
            transaction = await _await_reactor_job(ReactorJob(thread, transaction._restart_after_backoff))

    def watch(
        self, key: str | bytes, end: str | bytes | None = None, revision: int = 0, prev_kv: bool = False
    ) -> Watch:
        """
        Watch a key, or the range [``key``, ``end``), from ``revision``.  ``prev_kv`` adds previous values.

        Without a revision, the watch starts when a member accepts it, which ``async with`` waits for.
        """
        return Watch(self._get_client_session(), key, end, revision, prev_kv)

    def mirror(self, key: str | bytes, end: str | bytes | None = None) -> Mirror:
        """Return a local copy of a key, or of the range [``key``, ``end``), that stays up to date."""
        return Mirror(self._get_client_session, key, end)

    async def lease(self, ttl_seconds: int) -> Lease:
        """Grant a lease and keep it alive in the background."""
        thread, client, _ = self._get_client_session()
        granting = ReactorJob(thread, partial(client.lease, ttl_seconds), lambda lease: lease.give_up())
        return Lease(thread, await _await_reactor_job(granting))

    def lock(self, name: str | bytes, ttl_seconds: int = DEFAULT_LEASE_TTL_SECONDS) -> Lock:
        """Return a distributed `Lock`, not yet acquired, that is backed by a lease of ``ttl_seconds``."""
        return Lock(self._get_client_session, name, ttl_seconds)

    def election(self, name: str | bytes, ttl_seconds: int = DEFAULT_LEASE_TTL_SECONDS) -> Election:
        """Return an `Election`, used to campaign for leadership under ``name`` or to observe the leader."""
        return Election(self._get_client_session, name, ttl_seconds)

    async def close(self) -> None:
        """Revoke the client's leases, stop its watches and disconnect.  Closing again does nothing."""
        thread, client, owns_reactor_thread = self._get_client_session()
        if owns_reactor_thread:
            thread.stop(client.close)
            await _join_thread(thread)
        elif not client.channel.closed:
            await _await_reactor_job(ReactorJob(thread, client.close))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


def connect(endpoints: str | Iterable[str] = "127.0.0.1:2379", **options: Unpack[ConnectOptions]) -> Client:
    """
    Return a client that connects on first use.  Close it, or use ``async with``, to stop its thread.

    Args:
        endpoints: ``HOST:PORT`` addresses or URLs, as a list or separated by commas.
        options: ``user`` and ``password``; ``tls``; the RPC timeout ``call_seconds``; ``sync_seconds``, to
            refresh the endpoints from the member list; ``requires_leader``; ``message_bytes_max``.
    """
    return Client(open_session_per_process(endpoints, options))


class Member(NamedTuple):
    """An embedded member: its in-process ``client``, which has every permission, and its client ``urls``."""

    client: Client
    urls: tuple[str, ...]

    @property
    def url(self) -> str:
        """The first client URL."""
        return self.urls[0]


@asynccontextmanager
async def serve(config: Config | None = None, **options: Unpack[Options]) -> AsyncGenerator[Member, None]:
    """
    Run a member in a background thread for the duration of an ``async with`` block.

    Args:
        config: The member's configuration, instead of ``options``.
        options: Flag names with underscores, such as ``data_dir="mine"``.

    Raises:
        ConfigError: An option is invalid.
        MemberError: The member could not start, or had to stop during the block.
    """
    member = EmbeddedMember(config, options)
    try:
        yield Member(Client(await _await_reactor_job(member.start())), member.urls)
    finally:
        if not member.thread.is_in_forked_child:
            member.stop()
            await _join_thread(member.thread)
