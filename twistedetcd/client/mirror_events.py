"""The events that a loop over a mirror has yet to receive."""

from collections import deque
from collections.abc import Iterable, Iterator
from itertools import filterfalse, islice

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedetcd.client.records import RecordsByKey
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.util.work import SLICE_KEYS


def diff_as_events(old: RecordsByKey, new: RecordsByKey, revision: int) -> Iterator[Event]:
    """
    Yield the events that turn ``old`` into ``new``, which is the state at ``revision``.

    Unchanged keys are skipped without letting the reactor run, as that is cheap.  During such a pause, the
    blocking client's ``next(0)`` would time out although a change is pending.
    """
    for key in filterfalse(new.__contains__, old):
        yield Event(type=Event.DELETE, kv=KeyValue(key=key, mod_revision=revision), prev_kv=old[key])
    for key, record in new.items():
        known = old.get(key)
        if known is not record and known != record:  # after a restore, equal revisions prove nothing
            yield Event(type=Event.PUT, kv=record)


class PendingEvents:
    """
    Events that are already in a mirror's records, but have not been yielded.

    They become available one slice per reactor turn.  A loop that never waits would otherwise hold the thread
    for a whole load, and leases and an embedded member share that thread.
    """

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._slice: deque[Event] = deque()
        self._sources: deque[Iterator[Event]] = deque()
        self._needs_pause = False

    def __bool__(self) -> bool:
        return bool(self._slice or self._sources)

    def add(self, events: Iterable[Event]) -> None:
        """Append events, which are not built before they are needed."""
        self._sources.append(iter(events))

    def take_one(self) -> Event | None:
        """Take the next event of the current slice, if it has one."""
        return self._slice.popleft() if self._slice else None

    def take_slice(self) -> list[Event]:
        """Take the rest of the slice for another thread.  The reactor runs meanwhile, so no pause follows."""
        self._needs_pause = False
        events = list(self._slice)
        self._slice.clear()
        return events

    async def advance(self) -> None:
        """
        Make the next slice of events available to `take_one`.  Cancelling this loses no event.

        After a full slice, a call only waits for the next reactor turn, so the caller must call again.
        """
        if self._needs_pause:
            await deferLater(self._clock, 0)
            self._needs_pause = False
            return  # Another loop may have taken the remaining events meanwhile.
        events = list(islice(self._sources[0], SLICE_KEYS))
        self._slice.extend(events)
        self._needs_pause = len(events) == SLICE_KEYS
        if not self._needs_pause:
            self._sources.popleft()
