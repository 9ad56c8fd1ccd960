"""Creates a key if it is absent.  The lease of an expiring key shows which competing call has created it."""

from contextlib import suppress

from twisted.internet.defer import CancelledError, Deferred

from twistedetcd.client.core import CoreClient
from twistedetcd.client.lease import LEASE_GRANT_RPC_PATH, discard_lease
from twistedetcd.client.retry import is_transient_error
from twistedetcd.client.txn import Key, put
from twistedetcd.errors import EtcdError, UnsentError
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest
from twistedetcd.util.waiters import OneShotSignal


class Revocations:
    """The lease revocations in flight that clean up after a client's failed or cancelled ``create`` calls."""

    def __init__(self, channel: IChannel) -> None:
        self._channel = channel
        self._key_by_ended_signal: dict[OneShotSignal, bytes] = {}

    def start(self, key: bytes, lease_id: int) -> Deferred[None]:
        """Revoke the lease with which a call has tried to create ``key``.  Cancelling only stops the wait."""
        ended = OneShotSignal()
        self._key_by_ended_signal[ended] = key

        def on_end[ResultT](result: ResultT) -> ResultT:
            del self._key_by_ended_signal[ended]
            ended.fire()
            return result

        discard_lease(self._channel, lease_id).addBoth(on_end)
        return ended.wait()

    async def wait(self, key: bytes) -> None:
        """Wait for the revocations that may be about to delete ``key``."""
        for ended, revoked_key in list(self._key_by_ended_signal.items()):
            if revoked_key == key:
                await ended.wait()


def create_key(client: CoreClient, key: bytes, value: bytes, lease_id: int) -> Deferred[bool]:
    """Put an absent key, and return whether this call has created the key."""
    creating = client.txn([Key(key).version == 0], [put(key, value, lease_id)])
    return creating.addCallback(lambda response: response.succeeded)


async def create_expiring_key(
    client: CoreClient, revocations: Revocations, key: bytes, value: bytes, grant: LeaseGrantRequest
) -> bool:
    """
    Put an absent key with a new lease, and return whether this call has created the key.

    Any other outcome revokes the lease.  That also rejects or undoes a write that is still in flight.
    """
    # The key of a cancelled call may still exist.  Without this wait, a repeated call would find that key and
    # return False, just before the revocation deletes the key.
    await revocations.wait(key)
    if (await client.range(key, count_only=True)).count:  # Spares most losing calls a lease grant.
        return False
    lease_id = (await client.call(LEASE_GRANT_RPC_PATH, grant)).ID
    try:
        is_created = await _create_or_find_out(client, key, value, lease_id)
    except CancelledError:
        revocations.start(key, lease_id)  # Not awaited, because the caller has cancelled.
        raise
    except EtcdError:
        await revocations.start(key, lease_id)
        raise
    if not is_created:
        await revocations.start(key, lease_id)
    return is_created


async def _create_or_find_out(client: CoreClient, key: bytes, value: bytes, lease_id: int) -> bool:
    try:
        return await create_key(client, key, value, lease_id)
    except EtcdError as error:
        # The write is not sent again: if the key was deleted meanwhile, this call would create it twice.
        if is_transient_error(error) and not isinstance(error, UnsentError):
            with suppress(EtcdError):  # Raise the write's error: the read's could say that nothing was sent.
                record = await client.get(key)
                if record is not None and record.lease == lease_id:
                    return True
        raise
