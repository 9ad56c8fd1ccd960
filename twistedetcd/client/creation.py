"""The creation of an expiring key, whose lease shows which of several competing calls has created it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from twisted.internet.defer import CancelledError

from twistedetcd.client.lease import LEASE_GRANT_RPC_PATH, discard_lease
from twistedetcd.client.retry import is_transient_error
from twistedetcd.errors import EtcdError, UnsentError
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient


async def create_expiring_key(client: EtcdClient, key: bytes, value: bytes, grant: LeaseGrantRequest) -> bool:
    """
    Put an absent key with a new lease, and return whether this call has created the key.

    Any other outcome revokes the lease.  That also rejects or undoes a write that is still in flight.
    """
    if (await client.range(key, count_only=True)).count:  # Most losers therefore write nothing.
        return False
    lease_id = (await client.call(LEASE_GRANT_RPC_PATH, grant)).ID
    try:
        is_created = await _create_or_find_out(client, key, value, lease_id)
    except CancelledError:
        discard_lease(client.channel, lease_id)  # The caller waits no longer.
        raise
    except EtcdError:
        await discard_lease(client.channel, lease_id)
        raise
    if not is_created:
        await discard_lease(client.channel, lease_id)
    return is_created


async def _create_or_find_out(client: EtcdClient, key: bytes, value: bytes, lease_id: int) -> bool:
    try:
        return await client.create(key, value, lease_id)
    except EtcdError as error:
        # The write is not sent again: if the key was deleted meanwhile, this call would create it twice.
        if is_transient_error(error) and not isinstance(error, UnsentError):
            with suppress(EtcdError):  # The read's error might claim that nothing was sent.
                record = await client.get(key)
                if record is not None and record.lease == lease_id:
                    return True
        raise
