"""An idle consumer's place in the line of a work queue, which a polling worker keeps between its takes."""

from collections.abc import Awaitable, Callable

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.client.core import CoreClient
from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import enqueue_and_wait_until_first
from twistedetcd.errors import EtcdError
from twistedetcd.util.waiters import OneShotSignal

RESERVATION_SECONDS = 30
"""How long a place is kept for the next take after a timeout."""
type ReservedPlaces = dict[WaitingPlace, Deferred[None]]
"""The places that a client keeps for its next takes, each with its reservation."""


class WaitingPlace:
    """
    A key in the line of idle consumers.  Only the first place watches for jobs.

    After a take times out, its place is reserved for the client's next take.  A reserved place still advances
    and watches.  Once it is first and a job is free, it leaves the line, so that it holds up no consumer.

    Args:
        client: The client used for RPCs.
        reserved_places: The places that the client has reserved.
        line_name: The name of the line, as for a lock.
        lease: The lease for the key, which this object revokes when it leaves.
        wait_for_free_job: Returns once the queue has a free job.
    """

    def __init__(
        self,
        client: CoreClient,
        reserved_places: ReservedPlaces,
        line_name: bytes,
        lease: Lease,
        wait_for_free_job: Callable[[], Awaitable[None]],
    ) -> None:
        self._client = client
        self._reserved_places = reserved_places
        self._line_name = line_name
        self._lease = lease
        self._wait_for_free_job = wait_for_free_job
        self._is_first = False
        self._turn: OneShotSignal | None = None

    @staticmethod
    def resume_reserved(reserved_places: ReservedPlaces, line_name: bytes) -> WaitingPlace | None:
        """Return a place that the client has reserved in a line, if any, and end the reservation."""
        place = next((place for place in reserved_places if place._line_name == line_name), None)
        if place is not None:
            reserved_places.pop(place).cancel()
        return place

    def wait_for_turn(self) -> Deferred[None]:
        """Wait until this place is the first and a job is free.  Cancelling keeps the place."""
        if self._turn is None or self._turn.has_fired:
            turn = self._turn = OneShotSignal()
            Deferred.fromCoroutine(self._lease.during(self._advance_and_watch())).addBoth(turn.fire)
        return self._turn.wait()

    async def _advance_and_watch(self) -> None:
        if not self._is_first:
            await enqueue_and_wait_until_first(self._client, self._line_name, b"", self._lease)
            self._is_first = True
        await self._wait_for_free_job()

    def reserve(self) -> None:
        """Keep the place for the client's next take, so that polling an empty queue writes nothing."""
        reservation = self._reserved_places[self] = self.wait_for_turn()
        reservation.addTimeout(RESERVATION_SECONDS, self._client.clock).addBoth(self._end_reservation)

    def _end_reservation(self, failure: Failure | None) -> None:
        if self._reserved_places.pop(self, None) is not None:
            self.leave()
            if failure is not None:  # the next take meets any persistent error again
                failure.trap(EtcdError, defer.TimeoutError)

    def leave(self) -> None:
        """Remove the key in the background."""
        self._lease.give_up()
