"""
Checks etcd's watch guarantees: ordered, unique, reliable, atomic, resumable, bookmarkable.

Each watch is compared event by event with the committed changes, and a resumed watch must start where its
predecessor ended.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from math import inf

from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import CompactionRequest, WatchResponse
from twistedetcd.testing.checks.history import History, Refused, Watch, Witness, is_progress
from twistedetcd.testing.checks.rules import Rule, Violation
from twistedetcd.testing.checks.timeline import Highest
from twistedetcd.testing.checks.wanted import Everything, Wanted


def check_watches(history: History, witness: Witness | None, settled: bool) -> Iterator[Violation]:
    """
    Check the responses of every watch, and the start revision of every resumed watch.

    Args:
        history: The recorded operations and watches.
        witness: The changes that were committed; without it only the order of events is checked.
        settled: Whether the cluster had time at the end to send all events to the watches that are still
            open.
    """
    compactions = Highest(
        [
            (operation.called_at, operation.request.revision)
            for operation in history.operations
            if isinstance(operation.request, CompactionRequest) and not isinstance(operation.outcome, Refused)
        ]
    )
    everything = Everything(witness)
    for watch in history.watches:
        checker = _WatchChecker(watch, witness, everything.of(watch.request), compactions)
        yield from checker.check()
        if settled and watch.ended_at is None:
            yield from checker.check_finished()
        yield from _check_resumed(watch)


def _check_resumed(watch: Watch) -> Iterator[Violation]:
    before, start = watch.continues, watch.request.start_revision
    if before is None:
        return
    compacted = any(response.compact_revision for _, response in before.received)
    following = before.next_revision
    # After a compaction, the client rereads the current state and may resume at a later revision.
    if start < following or (start > following and not compacted):
        yield Violation(Rule.RESUMABLE, f"watch resumed at {start}, expected {following}", [before, watch])


class _WatchChecker:
    """A checker that verifies one watch's responses in arrival order."""

    def __init__(
        self, watch: Watch, witness: Witness | None, wanted: Sequence[Wanted], compactions: Highest
    ) -> None:
        self._watch, self._witness, self._compactions = watch, witness, compactions
        self._wanted = wanted
        # Position of the next expected event; earlier ones were delivered or compacted.
        self._at = bisect_left(wanted, watch.start_revision or inf, key=lambda wanted: wanted.revision)
        self._last = 0  # the last revision delivered
        self._delivered: set[tuple[int, int, bytes, int]] = set()
        self._bookmark = 0
        self._whole = True  # false while more fragments of the last response are expected
        self._ended = ""
        self._compacted: int | None = None

    def _broken(self, rule: Rule, text: str) -> Violation:
        return Violation(rule, text, [self._watch])

    def check(self) -> Iterator[Violation]:
        """Check the watch's responses and yield only the first violation."""
        created = False
        for at, response in self._watch.received:
            # A compaction with the same timestamp may have preceded this response.
            self._compacted = self._compactions.upto(at)
            found = None
            if self._ended and not response.canceled:
                found = self._broken(Rule.ENDED, f"watch received {_brief(response)} after {self._ended}")
            elif not created and not response.created and response.watch_id != -1:
                found = self._broken(Rule.CREATED_FIRST, f"watch received {_brief(response)} before creation")
            elif response.canceled:
                found = None if self._ended else self._cancel(response)
            elif response.events:
                found = self._check_events(response)
            elif created and is_progress(response):
                found = self._progress(response.header.revision)
            created = created or response.created
            if found is not None:
                yield found
                return

    def check_finished(self) -> Iterator[Violation]:
        """Check that a watch that is still open has received every expected event."""
        wanted = self._following()
        if wanted is not None and not self._ended:
            yield self._broken(Rule.RELIABLE, f"watch never received {_short(wanted.event)}")

    def _following(self) -> Wanted | None:
        """Return the next event that the watch must receive, if any."""
        place = self._place_of(None)
        return self._wanted[place] if place < len(self._wanted) else None

    def _place_of(self, event: Event | None) -> int:
        """
        Return the index of the next event that the watch must receive, in the list of expected events.

        Events that compaction may have dropped are skipped, unless they equal the received ``event``.
        """
        place = self._at
        while place < len(self._wanted):
            wanted = self._wanted[place]
            compacted = self._compacted is not None and wanted.revision <= self._compacted
            if wanted.event == event or not (wanted.superseded and compacted):
                break
            place += 1
        return place

    def _check_events(self, response: WatchResponse) -> Violation | None:
        if self._whole and response.events[0].kv.mod_revision == self._last and self._last:
            rule = Rule.UNIQUE if _identity(response.events[0]) in self._delivered else Rule.ATOMIC
            return self._broken(rule, f"revision {self._last} was already delivered in an earlier response")
        for event in response.events:
            found = self._check_event(event)
            if found is not None:
                return found
        if response.header.revision < self._last:
            text = f"event revision {self._last} is above header revision {response.header.revision}"
            return self._broken(Rule.NOT_AHEAD, text)
        self._whole = not response.fragment
        following = self._following()
        if self._whole and following is not None and following.revision == self._last:
            return self._broken(Rule.ATOMIC, f"{_short(following.event)} was not delivered with its revision")
        return None

    def _check_event(self, event: Event) -> Violation | None:
        revision = event.kv.mod_revision
        if self._witness is not None and revision > self._witness.base_revision:
            bare = Event(type=event.type, kv=event.kv)
            place = self._place_of(bare)
            wanted = self._wanted[place] if place < len(self._wanted) else None
            if wanted is None or wanted.event != bare:
                return self._unexpected(event) or self._missed(bare, wanted)
            self._at = place + 1
            found = self._check_previous(event, wanted)
            if revision <= self._bookmark:
                found = self._unexpected(event)
        else:
            found = self._unexpected(event) if revision < self._last else None
        self._delivered.add(_identity(event))
        self._last = revision
        return found

    def _unexpected(self, event: Event) -> Violation | None:
        what = _short(event)
        if _identity(event) in self._delivered:
            return self._broken(Rule.UNIQUE, f"{what} was delivered twice")
        if event.kv.mod_revision < self._last:
            return self._broken(Rule.ORDERED, f"{what} was delivered after revision {self._last}")
        if event.kv.mod_revision <= self._bookmark:
            return self._broken(Rule.BOOKMARKABLE, f"{what} was delivered after progress to {self._bookmark}")
        return None

    def _missed(self, bare: Event, wanted: Wanted | None) -> Violation:
        """Classify an unexpected event as spurious, out of order, or following a gap."""
        if wanted is None or bare not in [later.event for later in self._wanted[self._at :]]:
            return self._broken(Rule.TRUE_EVENTS, f"{_short(bare)} matches no expected watch event")
        rule = Rule.ORDERED if self._comes_later(wanted) else Rule.RELIABLE
        return self._broken(rule, f"{_short(bare)} was delivered before {_short(wanted.event)}")

    def _comes_later(self, wanted: Wanted) -> bool:
        """Return whether an overdue event appears anywhere in the watch's responses."""
        return any(
            _identity(event) == _identity(wanted.event)
            for _, response in self._watch.received
            for event in response.events
        )

    def _check_previous(self, event: Event, wanted: Wanted) -> Violation | None:
        previous = wanted.previous if self._watch.request.prev_kv else None
        actual = event.prev_kv if event.HasField("prev_kv") else None
        if actual == previous:
            return None
        # The server silently omits a ``prev_kv`` that has been compacted.
        if actual is None and self._compacted is not None and wanted.revision - 1 < self._compacted:
            return None
        return self._broken(Rule.TRUE_EVENTS, f"{_short(event)} has the wrong prev_kv")

    def _progress(self, revision: int) -> Violation | None:
        wanted = self._following()
        if wanted is not None and wanted.revision <= revision:
            text = f"progress notification for revision {revision} arrived before {_short(wanted.event)}"
            return self._broken(Rule.BOOKMARKABLE, text)
        first = self._watch.start_revision - 1
        if revision < max(self._last, self._bookmark, first):
            text = f"watch progress fell to revision {revision} from {max(self._last, self._bookmark, first)}"
            return self._broken(Rule.BOOKMARKABLE, text)
        if self._witness is not None and revision > self._witness.revision:
            return self._broken(Rule.NOT_AHEAD, f"progress notification for uncommitted revision {revision}")
        self._bookmark = revision
        return None

    def _cancel(self, response: WatchResponse) -> Violation | None:
        compacted = response.compact_revision
        self._ended = f"it was compacted at revision {compacted}" if compacted else "it was cancelled"
        if not compacted:
            return None
        needed = max(self._watch.start_revision, self._last + 1, self._bookmark + 1)
        if needed >= compacted:
            text = f"watch failed as compacted at {compacted}, but its next revision is {needed}"
            return self._broken(Rule.COMPACTED_WATCH, text)
        if self._compacted is None or self._compacted < compacted:
            return self._broken(Rule.COMPACTED_WATCH, f"no compaction to revision {compacted} was requested")
        return None


def _identity(event: Event) -> tuple[int, int, bytes, int]:
    return event.kv.mod_revision, event.type, event.kv.key, event.kv.version


def _short(event: Event) -> str:
    return f"{Event.EventType.Name(event.type)} {event.kv.key!r} of revision {event.kv.mod_revision}"


def _brief(response: WatchResponse) -> str:
    return ", ".join(map(_short, response.events)) or f"progress to {response.header.revision}"
