"""
Checks etcd's watch guarantees: ordered, unique, reliable, atomic, resumable, bookmarkable.

Each watch is compared event by event with the committed changes, and a resumed watch must start where its
predecessor ended.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from math import inf

from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import CompactionRequest, WatchResponse
from twistedetcd.testing.checks.expected import ExpectedEventCache, ExpectedWatchEvent
from twistedetcd.testing.checks.history import History, Refused, Watch, Witness, is_progress_notification
from twistedetcd.testing.checks.rules import Rule, Violation
from twistedetcd.testing.checks.timeline import RunningMaximum


def check_watches(history: History, witness: Witness | None, settled: bool) -> Iterator[Violation]:
    """
    Check the responses of every watch, and the start revision of every resumed watch.

    Args:
        history: The recorded operations and watches.
        witness: The changes that were committed; without it only the order of events is checked.
        settled: Whether the cluster had time at the end to send all events to the watches
            that are still open.
    """
    compactions = RunningMaximum(
        [
            (operation.called_at, operation.request.revision)
            for operation in history.operations
            if isinstance(operation.request, CompactionRequest) and not isinstance(operation.outcome, Refused)
        ]
    )
    event_cache = ExpectedEventCache(witness)
    for watch in history.watches:
        checker = _WatchChecker(
            watch, witness, event_cache.events_matching_request(watch.request), compactions
        )
        yield from checker.check_responses()
        if settled and watch.ended_at is None:
            yield from checker.check_all_events_received()
        yield from _check_resumed_watch(watch)


def _check_resumed_watch(watch: Watch) -> Iterator[Violation]:
    before, start = watch.continues, watch.request.start_revision
    if before is None:
        return
    compacted = any(response.compact_revision for _, response in before.received)
    next_expected = before.next_revision
    # After a compaction, the client rereads the current state and may resume at a later revision.
    if start < next_expected or (start > next_expected and not compacted):
        yield Violation(
            Rule.RESUMABLE, f"watch resumed at {start}, expected {next_expected}", [before, watch]
        )


class _WatchChecker:
    """A checker that verifies one watch's responses in arrival order."""

    def __init__(
        self,
        watch: Watch,
        witness: Witness | None,
        expected: Sequence[ExpectedWatchEvent],
        compactions: RunningMaximum,
    ) -> None:
        self._watch, self._witness, self._compactions = watch, witness, compactions
        self._expected_events = expected
        # Position of the next expected event; earlier ones were delivered or compacted.
        self._next_event_position = bisect_left(
            expected, watch.start_revision or inf, key=lambda expected: expected.revision
        )
        self._last_revision = 0  # the last revision delivered
        self._delivered_events: set[tuple[int, int, bytes, int]] = set()
        self._last_progress_revision = 0
        # False while more fragments of the last response are expected.
        self._was_last_response_complete = True
        self._watch_end_reason = ""
        self._compact_revision: int | None = None

    def _new_violation(self, rule: Rule, text: str) -> Violation:
        return Violation(rule, text, [self._watch])

    def check_responses(self) -> Iterator[Violation]:
        """Check the watch's responses and yield only the first violation."""
        created = False
        for at, response in self._watch.received:
            # A compaction with the same timestamp may have preceded this response.
            self._compact_revision = self._compactions.maximum_at_or_before(at)
            found = None
            if self._watch_end_reason and not response.canceled:
                found = self._new_violation(
                    Rule.ENDED,
                    f"watch received {_describe_response(response)} after {self._watch_end_reason}",
                )
            elif not created and not response.created and response.watch_id != -1:
                found = self._new_violation(
                    Rule.CREATED_FIRST, f"watch received {_describe_response(response)} before creation"
                )
            elif response.canceled:
                found = None if self._watch_end_reason else self._check_cancel_response(response)
            elif response.events:
                found = self._check_response_events(response)
            elif created and is_progress_notification(response):
                found = self._check_progress_notification(response.header.revision)
            created = created or response.created
            if found is not None:
                yield found
                return

    def check_all_events_received(self) -> Iterator[Violation]:
        """Check that a watch that is still open has received every expected event."""
        expected = self._next_expected_event()
        if expected is not None and not self._watch_end_reason:
            yield self._new_violation(
                Rule.RELIABLE, f"watch never received {_describe_event(expected.event)}"
            )

    def _next_expected_event(self) -> ExpectedWatchEvent | None:
        """Return the next event that the watch must receive, if any."""
        position = self._find_next_event_position(None)
        return self._expected_events[position] if position < len(self._expected_events) else None

    def _find_next_event_position(self, event: Event | None) -> int:
        """
        Return the index of the next event that the watch must receive, in the list of expected events.

        Events that compaction may have dropped are skipped, unless they equal the received ``event``.
        """
        position = self._next_event_position
        while position < len(self._expected_events):
            expected = self._expected_events[position]
            compacted = self._compact_revision is not None and expected.revision <= self._compact_revision
            if expected.event == event or not (expected.is_superseded_in_revision and compacted):
                break
            position += 1
        return position

    def _check_response_events(self, response: WatchResponse) -> Violation | None:
        if (
            self._was_last_response_complete
            and response.events[0].kv.mod_revision == self._last_revision
            and self._last_revision
        ):
            rule = (
                Rule.UNIQUE if _event_identity(response.events[0]) in self._delivered_events else Rule.ATOMIC
            )
            return self._new_violation(
                rule, f"revision {self._last_revision} was already delivered in an earlier response"
            )
        for event in response.events:
            found = self._check_delivered_event(event)
            if found is not None:
                return found
        if response.header.revision < self._last_revision:
            text = f"event revision {self._last_revision} is above header revision {response.header.revision}"
            return self._new_violation(Rule.NOT_AHEAD, text)
        self._was_last_response_complete = not response.fragment
        next_expected = self._next_expected_event()
        if response.fragment or next_expected is None:
            return None
        if next_expected.revision == self._last_revision:
            return self._new_violation(
                Rule.ATOMIC, f"{_describe_event(next_expected.event)} was not delivered with its revision"
            )
        if self._watch.resumes_by_header and next_expected.revision <= response.header.revision:
            text = (
                f"header revision {response.header.revision} "
                f"arrived before {_describe_event(next_expected.event)}"
            )
            return self._new_violation(Rule.RESUMABLE_BY_HEADER, text)
        return None

    def _check_delivered_event(self, event: Event) -> Violation | None:
        revision = event.kv.mod_revision
        if self._witness is not None and revision > self._witness.base_revision:
            bare = Event(type=event.type, kv=event.kv)
            position = self._find_next_event_position(bare)
            expected = self._expected_events[position] if position < len(self._expected_events) else None
            if expected is None or expected.event != bare:
                return self._check_duplicate_or_late_event(event) or self._classify_mismatch(bare, expected)
            self._next_event_position = position + 1
            found = self._check_prev_kv(event, expected)
            if revision <= self._last_progress_revision:
                found = self._check_duplicate_or_late_event(event)
        else:
            found = self._check_duplicate_or_late_event(event) if revision < self._last_revision else None
        self._delivered_events.add(_event_identity(event))
        self._last_revision = revision
        return found

    def _check_duplicate_or_late_event(self, event: Event) -> Violation | None:
        what = _describe_event(event)
        if _event_identity(event) in self._delivered_events:
            return self._new_violation(Rule.UNIQUE, f"{what} was delivered twice")
        if event.kv.mod_revision < self._last_revision:
            return self._new_violation(
                Rule.ORDERED, f"{what} was delivered after revision {self._last_revision}"
            )
        if event.kv.mod_revision <= self._last_progress_revision:
            return self._new_violation(
                Rule.BOOKMARKABLE, f"{what} was delivered after progress to {self._last_progress_revision}"
            )
        return None

    def _classify_mismatch(self, bare: Event, expected: ExpectedWatchEvent | None) -> Violation:
        """Classify an unexpected event as spurious, out of order, or following a gap."""
        if expected is None or bare not in [
            later.event for later in self._expected_events[self._next_event_position :]
        ]:
            return self._new_violation(
                Rule.TRUE_EVENTS, f"{_describe_event(bare)} matches no expected watch event"
            )
        rule = Rule.ORDERED if self._is_event_delivered_later(expected) else Rule.RELIABLE
        return self._new_violation(
            rule, f"{_describe_event(bare)} was delivered before {_describe_event(expected.event)}"
        )

    def _is_event_delivered_later(self, expected: ExpectedWatchEvent) -> bool:
        """Return whether an overdue event appears anywhere in the watch's responses."""
        return any(
            _event_identity(event) == _event_identity(expected.event)
            for _, response in self._watch.received
            for event in response.events
        )

    def _check_prev_kv(self, event: Event, expected: ExpectedWatchEvent) -> Violation | None:
        previous = expected.previous_key_value if self._watch.request.prev_kv else None
        actual = event.prev_kv if event.HasField("prev_kv") else None
        if actual == previous:
            return None
        # The server silently omits a ``prev_kv`` that has been compacted.
        if (
            actual is None
            and self._compact_revision is not None
            and expected.revision - 1 < self._compact_revision
        ):
            return None
        return self._new_violation(Rule.TRUE_EVENTS, f"{_describe_event(event)} has the wrong prev_kv")

    def _check_progress_notification(self, revision: int) -> Violation | None:
        expected = self._next_expected_event()
        if expected is not None and expected.revision <= revision:
            text = (
                f"progress notification for revision {revision} "
                f"arrived before {_describe_event(expected.event)}"
            )
            return self._new_violation(Rule.BOOKMARKABLE, text)
        first = self._watch.start_revision - 1
        if revision < max(self._last_revision, self._last_progress_revision, first):
            text = (
                f"watch progress fell to revision {revision} "
                f"from {max(self._last_revision, self._last_progress_revision, first)}"
            )
            return self._new_violation(Rule.BOOKMARKABLE, text)
        if self._witness is not None and revision > self._witness.revision:
            return self._new_violation(
                Rule.NOT_AHEAD, f"progress notification for uncommitted revision {revision}"
            )
        self._last_progress_revision = revision
        return None

    def _check_cancel_response(self, response: WatchResponse) -> Violation | None:
        compacted = response.compact_revision
        self._watch_end_reason = (
            f"it was compacted at revision {compacted}" if compacted else "it was cancelled"
        )
        if not compacted:
            return None
        needed = max(self._watch.start_revision, self._last_revision + 1, self._last_progress_revision + 1)
        if needed >= compacted:
            text = f"watch failed as compacted at {compacted}, but its next revision is {needed}"
            return self._new_violation(Rule.COMPACTED_WATCH, text)
        if self._compact_revision is None or self._compact_revision < compacted:
            return self._new_violation(
                Rule.COMPACTED_WATCH, f"no compaction to revision {compacted} was requested"
            )
        return None


def _event_identity(event: Event) -> tuple[int, int, bytes, int]:
    return event.kv.mod_revision, event.type, event.kv.key, event.kv.version


def _describe_event(event: Event) -> str:
    return f"{Event.EventType.Name(event.type)} {event.kv.key!r} of revision {event.kv.mod_revision}"


def _describe_response(response: WatchResponse) -> str:
    return ", ".join(map(_describe_event, response.events)) or f"progress to {response.header.revision}"
