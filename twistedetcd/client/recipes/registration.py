"""A key that exists for as long as its process runs, and is restored after a lost lease or a deletion."""

from contextlib import suppress
from functools import partial
from types import TracebackType

from twisted.internet.defer import CancelledError, Deferred, DeferredLock
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.client.core import CoreClient
from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import call_with_retries
from twistedetcd.client.retry import is_transient_error
from twistedetcd.client.txn import Key, as_bytes, put
from twistedetcd.client.waiting import closed_channel_error, require_reactor_thread
from twistedetcd.errors import EtcdError, LeaseNotFoundError, SessionExpiredError
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback

REGISTRATION_TTL_SECONDS = 10


async def _try_put(client: CoreClient, key: bytes, value: bytes, lease_id: int) -> int | None:
    """Return the revision of a put or, after a pause, ``None`` if it failed because of an outage."""
    try:
        return await client.put(key, value, lease_id)
    except EtcdError as error:
        if not is_transient_error(error) or client.channel.closed:
            raise
        drop_traceback(error)
    await client.pause()
    return None


class Registration:
    """
    A key that the client keeps in place until `close`, or the end of an ``async with`` block.

    If another client overwrites the key, it is restored only once that client's key is gone.  So if two
    registrations use the same key, the later registration's value is stored until that registration ends.
    But if the key is deleted, either registration may put it again, with its own value.

    Attributes:
        key: The registered key.
        value: Its value.
        lease: The current lease, which is replaced after it is lost.
    """

    _log = Logger()

    def __init__(self, client: CoreClient, key: bytes, value: bytes, lease: Lease, revision: int) -> None:
        self.key, self.value, self.lease = key, value, lease
        self._client = client
        self._attached_lease_id = lease.id
        """This registration's lease as last seen on the key; 0 if the key was deleted or overwritten."""
        self._is_closed = False
        self._update_lock = DeferredLock()
        self._log_limiter = LogLimiter(client.clock)
        self._is_update_pending = False
        """Whether the key may have this registration's lease and an earlier value."""
        self._unanswered_lease_id = 0
        """The lease of the latest restoring put that raised an error.  That put may still be applied."""
        self._task = Deferred.fromCoroutine(self._keep_registered(revision))
        self._task.addErrback(self._on_task_failure)

    @classmethod
    async def create(cls, client: CoreClient, key: bytes, value: bytes, ttl_seconds: int) -> Registration:
        """Write the key, overwriting any existing value, and start to maintain it."""
        lease = await client.lease(ttl_seconds)
        try:
            while (revision := await lease.during(_try_put(client, key, value, lease.id))) is None:
                # The put may still be applied, and must not overwrite an update.  Once its lease is revoked,
                # it fails.  A condition would do too, but needs permission to read the key.
                granting = call_with_retries(client, lambda: client.lease(ttl_seconds))
                previous, lease = lease, await lease.during(granting)
                previous.give_up()
                if previous.is_revoking:
                    await lease.during(previous._revocation_ended_signal.wait())
        except BaseException:
            lease.give_up()
            raise
        return cls(client, key, value, lease, revision)

    @property
    def is_registered(self) -> bool:
        """Whether, as far as the client knows, the key exists and belongs to this registration."""
        return self._attached_lease_id == self.lease.id and not self.lease.is_over

    def update(self, value: str | bytes) -> Deferred[bool]:
        """
        Change the value, which is also the one that the client restores from now on.

        Returns:
            Whether the value is stored now.  A lost or overwritten key gets the value when it is restored.

        Raises:
            RuntimeError: The registration is closed.
            EtcdError: The cluster rejected the value, or the client is closed.
        """
        require_reactor_thread(self._client.clock)
        return self._update_lock.run(self._update, as_bytes(value, "a value"))

    async def _update(self, value: bytes) -> bool:
        if self._is_closed:
            raise RuntimeError(f"cannot update the registration {self.key!r}, because it is closed")
        client, lease, previous = self._client, self.lease, self.value
        self.value, self._is_update_pending = value, True
        try:
            is_stored = await lease.during(self._write_if_own(value, lease.id))
        except SessionExpiredError, LeaseNotFoundError:
            if client._is_closing or client.channel.closed:
                raise closed_channel_error(client.channel)  # noqa: B904 (it has its own cause)
            return False
        except EtcdError:
            self.value = previous
            raise
        if is_stored:
            self._is_update_pending = False
        return is_stored

    async def _write_if_own(self, value: bytes, lease_id: int) -> bool:
        client, key = self._client, Key(self.key)
        while True:
            current = await call_with_retries(client, lambda: client.get(self.key))
            if current is None or current.lease != lease_id:
                return False
            # An attempt that timed out may still be applied, and must not overwrite a later update.
            is_unchanged = [key.lease == lease_id, key.mod_revision == current.mod_revision]
            write = partial(client.txn, is_unchanged, [put(self.key, value, lease_id)])
            if (await call_with_retries(client, write)).succeeded:
                return True

    def _should_stop(self) -> bool:
        return self._is_closed or self._client._is_closing or self._client.channel.closed

    async def _keep_registered(self, revision: int) -> None:
        client, ttl_seconds = self._client, self.lease.ttl_seconds
        with suppress(EtcdError):  # the loop below meets any persistent error again, and logs it
            await self.lease.during(self._wait_for_change(revision))
        while not self._should_stop():
            try:
                if self.lease.is_over:
                    self.lease = await client.lease(ttl_seconds)
                await self.lease.during(self._restore_and_wait_for_change())
            except SessionExpiredError, LeaseNotFoundError:
                self.lease.stop()
            except EtcdError as error:
                if self._should_stop():
                    return
                drop_traceback(error)
                if is_transient_error(error):
                    await client.pause()
                    continue
                if self._log_limiter.should_log("registration", str(error)):
                    self._log.warn(
                        "cannot maintain the registration {key!r}, retrying: {error}",
                        key=self.key,
                        error=error,
                    )
                await deferLater(client.clock, ttl_seconds / 3)

    async def _restore_and_wait_for_change(self) -> None:
        found = await self._client.range(self.key)
        current, revision = found.kvs[0] if found.kvs else None, found.header.revision
        value, lease_id = self.value, self.lease.id
        if current is None or self._must_rewrite(current):
            # An attempt that timed out may still be applied, and must not overwrite a later update.
            is_unchanged = Key(self.key).mod_revision == (0 if current is None else current.mod_revision)
            try:
                response = await self._client.txn([is_unchanged], [put(self.key, value, lease_id)])
            except EtcdError:
                self._unanswered_lease_id = lease_id
                raise
            if not response.succeeded:
                return
            self._attached_lease_id, revision = lease_id, response.header.revision
        else:
            self._attached_lease_id = lease_id if current.lease == lease_id else 0
        self._is_update_pending = value != self.value  # an update overtook this transaction: write again
        if not self._is_update_pending:
            await self._wait_for_change(revision)

    def _must_rewrite(self, current: KeyValue) -> bool:
        """Return whether the key belongs to this registration, but has an earlier lease or value."""
        if current.lease != self.lease.id:
            return current.lease == self._attached_lease_id != 0  # the cluster still has the old lease
        # A put that restores a deleted key can only require that the key is absent.  If that put arrives
        # late, after a second deletion, it creates the key again with an old value.
        may_be_late = current.lease == self._unanswered_lease_id and current.value != self.value
        return self._is_update_pending or may_be_late

    async def _wait_for_change(self, revision: int) -> None:
        with self._client._watch_after(revision, self.key) as watch:
            event = await watch.next()
            if event is not None and event.kv.lease != self.lease.id:
                self._attached_lease_id = 0

    def _on_task_failure(self, failure: Failure) -> None:
        if not failure.check(CancelledError):
            self._log.failure("stopped maintaining the registration {key!r}", failure, key=self.key)

    def _stop_maintaining(self) -> None:
        self._is_closed = True
        self._task.cancel()

    def close(self) -> Deferred[None]:
        """
        Remove the key, unless another client has overwritten it.

        Raises:
            EtcdError: The request failed.  After an outage, the client retries it in the background.
        """
        require_reactor_thread(self._client.clock)
        self._stop_maintaining()
        return self.lease.revoke()

    def _close_in_background(self) -> None:
        self._stop_maintaining()
        self.lease.give_up()

    async def __aenter__(self) -> Registration:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop_maintaining()
        await self.lease.__aexit__(kind, error, trace)
