"""The renewal of an expiring key, whose lease no client keeps alive."""

from twistedetcd.client.core import CoreClient
from twistedetcd.client.lease import LEASE_KEEPALIVE_RPC_PATH
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest


async def renew_lease_of_key(client: CoreClient, key: bytes) -> bool:
    """Renew a key's lease once.  Return ``False`` if the key is absent, has expired or has no lease."""
    ended_lease_id = 0
    while True:
        records = (await client.range(key, keys_only=True)).kvs
        lease_id = records[0].lease if records else 0
        if lease_id in (0, ended_lease_id):  # An expired lease keeps its keys until the leader revokes it.
            return False
        response = await client.call(LEASE_KEEPALIVE_RPC_PATH, LeaseKeepAliveRequest(ID=lease_id))
        if response.TTL > 0:
            return True
        ended_lease_id = lease_id  # A put may have given the key another lease since the read.
