"""Simulated clients that hold long leases, and renew them late or never."""

from collections.abc import Sequence

from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.hand_overs.promises import PromiseMonitor
from twistedetcd.testing.simulation.machine import Machine

TTL_CHOICES_SECONDS = (5, 8, 12)
LATE_SHARE_RANGE = (0.3, 1.05)
"""How much of its promised time a holder lets pass before its next call.  Some calls come too late."""
RETRY_SECONDS = 0.3
_TTLRequest = pb.LeaseGrantRequest | pb.LeaseKeepAliveRequest | pb.LeaseTimeToLiveRequest


class LateHolder:
    """
    A client with one lease, which it renews, queries, or revokes and grants again under the same ID.

    Args:
        caller: Sends the requests.
        number: The client's number, which makes its lease IDs unique.
        machines: The machines to send requests to.
        promises: Is told each TTL that the client receives.
    """

    def __init__(
        self, caller: Caller, number: int, machines: Sequence[Machine], promises: PromiseMonitor
    ) -> None:
        self._caller = caller
        self._clock = caller.world.clock
        self._random = caller.world.random(f"holder {caller.name}")
        self._lease_id = number << 32
        self._machines = machines
        self._promises = promises

    async def run(self, until: float) -> None:
        """Hold leases until a simulated time."""
        while self._clock.seconds() < until:
            # An earlier grant or revocation of unknown outcome may still be applied to the previous ID.
            self._lease_id += 1
            while await self._hold_lease(until):
                pass
            await self._caller.pause(RETRY_SECONDS)

    async def _hold_lease(self, until: float) -> bool:
        """Grant the lease and use it; return whether it is known to be gone, so that its ID is free."""
        random, lease_id = self._random, self._lease_id
        ttl = await self._ask_for_ttl(
            pb.LeaseGrantRequest(ID=lease_id, TTL=random.choice(TTL_CHOICES_SECONDS))
        )
        if ttl is None:
            return False
        while True:
            now = self._clock.seconds()
            seconds_left = self._promises.promised_until(lease_id) - now
            pause_seconds = max(RETRY_SECONDS, seconds_left * random.uniform(*LATE_SHARE_RANGE))
            if now + pause_seconds > until:
                return False
            await self._caller.pause(pause_seconds)
            action = random.choice(("renew", "renew", "query", "revoke"))
            if action == "revoke":
                self._promises.release(lease_id)
                revoke = pb.LeaseRevokeRequest(ID=lease_id)
                revoked = await self._caller.ask(random.choice(self._machines), revoke)
                return isinstance(revoked, pb.LeaseRevokeResponse)
            if action == "query":
                await self._ask_for_ttl(pb.LeaseTimeToLiveRequest(ID=lease_id))
            elif await self._ask_for_ttl(pb.LeaseKeepAliveRequest(ID=lease_id)) == 0:
                return True

    async def _ask_for_ttl(self, request: _TTLRequest) -> int | None:
        """Make a call, and record the TTL that it promises; return that TTL, or ``None`` if it fails."""
        called_at = self._clock.seconds()
        response = await self._caller.ask(self._random.choice(self._machines), request)
        if not isinstance(
            response, pb.LeaseGrantResponse | pb.LeaseKeepAliveResponse | pb.LeaseTimeToLiveResponse
        ):
            return None
        if response.TTL > 0:
            self._promises.promise(request.ID, called_at, response.TTL, type(request).__name__)
        return response.TTL
