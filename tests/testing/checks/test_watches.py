"""Every kind of watch guarantee violation is detected."""

from dataclasses import replace
from typing import Any

from tests.testing.checks.mutations import (
    Case,
    MutationCase,
    at_revision,
    copy_of,
    first,
    put_event,
    replace_record,
    world,
)
from tests.tiers import extended
from twistedetcd.pb.rpc_pb2 import ResponseHeader, WatchCreateRequest, WatchResponse
from twistedetcd.testing.checks import History, Rule, Watch, check
from twistedetcd.testing.checks.history import is_progress_notification

Received = list[tuple[float, WatchResponse]]


def event_positions(watch: Watch) -> list[int]:
    """Return the positions of a watch's unfragmented responses that carry events."""
    positions = []
    before: WatchResponse | None = None
    for position, (_, response) in enumerate(watch.received):
        if response.events and not response.fragment and not (before and before.fragment):
            positions.append(position)
        before = response
    return positions


def busiest_watch(case: Case, least: int = 2) -> Watch | None:
    """Return the busiest watch."""
    watch = max(case.watches, key=lambda watch: len(event_positions(watch)))
    return watch if len(event_positions(watch)) >= least else None


def with_received(case: Case, watch: Watch, received: Received) -> Case:
    """Replace a watch's responses, without moving the start of the watch that resumes it."""
    return case._replace(watches=replace_record(case.watches, watch, received=received))


class WatchTests(MutationCase):
    """Ordered, unique, reliable, atomic, resumable, bookmarkable; and true."""

    def received(self, case: Case, least: int = 2) -> tuple[Any, Received, list[int]]:
        watch = busiest_watch(case, least)
        return (watch, list(watch.received), event_positions(watch)) if watch else (None, [], [])

    def test_lost_response_or_event_is_detected(self) -> None:

        def whole(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            # Progress behind it would be what is wrong.
            followed = [position for position in positions if position + 1 in positions]
            if watch is None or not followed:
                return None
            del received[followed[0]]
            return with_received(case, watch, received)

        def part(case: Case) -> Case | None:
            for watch in case.watches:
                for position in event_positions(watch):
                    at, response = watch.received[position]
                    if len({event.kv.mod_revision for event in response.events}) > 1:
                        other = copy_of(response)
                        gone = other.events[0].kv.mod_revision
                        while other.events[0].kv.mod_revision == gone:
                            del other.events[0]
                        received = list(watch.received)
                        received[position] = at, other
                        return with_received(case, watch, received)
            return None

        self.assertCaught(Rule.RELIABLE, whole)
        self.assertCaught(Rule.RELIABLE, part)

    def test_open_watch_missing_its_last_events_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            listening = [
                watch
                for watch in case.watches
                if watch.ended_at is None and watch.received and watch.received[-1][1].events
            ]
            watch = first(listening)
            if watch is None:
                return None
            received = list(watch.received)
            while received and (received[-1][1].events or is_progress_notification(received[-1][1])):
                received.pop()
            return with_received(case, watch, received)

        self.assertCaught(Rule.RELIABLE, mutate)

    @extended
    def test_duplicated_watch_response_is_detected(self) -> None:

        def at_once(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                received.insert(positions[0], received[positions[0]])
            return watch and with_received(case, watch, received)

        def later(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                received.insert(positions[1] + 1, received[positions[0]])
            return watch and with_received(case, watch, received)

        self.assertCaught(Rule.UNIQUE, at_once)
        self.assertCaught(Rule.UNIQUE, later)

    def test_reordered_watch_responses_are_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                one, two = positions[:2]
                received[one], received[two] = received[two], received[one]
            return watch and with_received(case, watch, received)

        self.assertCaught(Rule.ORDERED, mutate)

    def test_revision_split_across_unfragmented_responses_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            for watch in case.watches:
                for position in event_positions(watch):
                    at, response = watch.received[position]
                    last = response.events[-1].kv.mod_revision
                    if sum(event.kv.mod_revision == last for event in response.events) > 1:
                        one, two = copy_of(response), copy_of(response)
                        del one.events[-1]
                        del two.events[:-1]
                        received = list(watch.received)
                        received[position : position + 1] = [(at, one), (at, two)]
                        return with_received(case, watch, received)
            return None

        self.assertCaught(Rule.ATOMIC, mutate)

    def test_event_after_a_compaction_error_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            for watch in case.watches:
                if watch.received[-1][1].compact_revision and event_positions(watch):
                    received = [*watch.received, watch.received[event_positions(watch)[0]]]
                    return with_received(case, watch, received)
            return None

        self.assertCaught(Rule.ENDED, mutate)

    def test_event_after_cancellation_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                at = received[positions[-1]][0]
                received.insert(positions[-1], (at, WatchResponse(canceled=True)))
            return watch and with_received(case, watch, received)

        self.assertCaught(Rule.ENDED, mutate)

    def test_compaction_error_for_available_revisions_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                at, response = received[positions[-1]]
                compacted = response.events[-1].kv.mod_revision
                received[positions[-1] + 1 :] = [
                    (at, WatchResponse(canceled=True, compact_revision=compacted))
                ]
            return watch and with_received(case, watch, received)

        self.assertCaught(Rule.COMPACTED_WATCH, mutate)

    def test_events_before_the_created_response_are_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, received, _ = self.received(case)
            if watch is None or not watch.request.start_revision:
                return None
            return with_received(case, watch, received[1:])

        self.assertCaught(Rule.CREATED_FIRST, mutate)

    def test_event_with_a_wrong_kv_or_prev_kv_is_detected(self) -> None:

        def value(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                at, response = received[positions[0]]
                other = copy_of(response)
                other.events[0].kv.version += 1
                received[positions[0]] = at, other
            return watch and with_received(case, watch, received)

        def previous(case: Case) -> Case | None:
            for watch in case.watches:
                for position, (at, response) in enumerate(watch.received):
                    if response.events and response.events[0].HasField("prev_kv"):
                        other = copy_of(response)
                        other.events[0].prev_kv.version += 1
                        received = list(watch.received)
                        received[position] = at, other
                        return with_received(case, watch, received)
            return None

        self.assertCaught(Rule.TRUE_EVENTS, value)
        self.assertCaught(Rule.TRUE_EVENTS, previous)

    def test_event_that_should_have_been_filtered_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, _, positions = self.received(case)
            if watch is None:
                return None
            request = copy_of(watch.request)
            request.filters[:] = [watch.received[positions[-1]][1].events[-1].type]
            return case._replace(watches=replace_record(case.watches, watch, request=request))

        self.assertCaught(Rule.TRUE_EVENTS, mutate)

    def test_progress_notification_ahead_of_events_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is not None:
                at, response = received[positions[-1]]
                revision = response.events[-1].kv.mod_revision
                progress = WatchResponse(header=ResponseHeader(revision=revision))
                received.insert(positions[-1], (at, progress))
            return watch and with_received(case, watch, received)

        self.assertCaught(Rule.BOOKMARKABLE, mutate)

    def test_header_ahead_of_events_is_detected_only_if_the_client_resumes_by_it(self) -> None:

        def mutate(case: Case, resumes_by_header: bool = True) -> Case | None:
            watch, received, positions = self.received(case)
            if watch is None:
                return None
            (at, response), (_, following) = received[positions[0]], received[positions[1]]
            received[positions[0]] = at, at_revision(response, following.events[0].kv.mod_revision)
            changed = replace(watch, received=received, resumes_by_header=resumes_by_header)
            return case._replace(watches=[changed])

        self.assertCaught(Rule.RESUMABLE_BY_HEADER, mutate)
        like_etcd = mutate(Case.of(world(0)), resumes_by_header=False)
        assert like_etcd is not None
        self.assertNotIn(Rule.RESUMABLE_BY_HEADER, {violation.rule for violation in like_etcd.check()})

    def test_watch_resumes_after_its_last_event_or_the_header_of_its_last_whole_response(self) -> None:
        whole = WatchResponse(header=ResponseHeader(revision=7), events=[put_event(b"a", b"", 5)])
        part = WatchResponse(
            header=ResponseHeader(revision=9), events=[put_event(b"a", b"", 8)], fragment=True
        )
        watch = Watch("w", WatchCreateRequest(start_revision=2), 0, [(1, whole), (2, part)])
        self.assertEqual((6, 8), (watch.next_revision, replace(watch, resumes_by_header=True).next_revision))

    def test_watch_resumed_one_revision_off_is_detected(self) -> None:

        def mutate(case: Case, by: int) -> Case | None:
            resumed = [
                watch
                for watch in case.watches
                if watch.continues is not None and watch.request.start_revision > 1
            ]
            watch = first([watch for watch in resumed if not watch.continues.received[-1][1].canceled])
            if watch is None:
                return None
            request = copy_of(watch.request)
            request.start_revision += by
            return case._replace(watches=replace_record(case.watches, watch, request=request))

        self.assertCaught(Rule.RESUMABLE, lambda case: mutate(case, 1))
        self.assertCaught(Rule.RESUMABLE, lambda case: mutate(case, -1))

    def test_duplicate_event_is_detected_without_a_server_change_log(self) -> None:
        caught = 0

        def rules(watch: Watch) -> list[Rule]:
            return [violation.rule for violation in check(History([], [watch]))]

        for watch, received, positions in map(self.received, (Case.of(world(seed)) for seed in range(10))):
            if watch is not None:
                self.assertEqual([], rules(replace(watch, continues=None)))
                received.insert(positions[1] + 1, received[positions[0]])
                wrong = replace(watch, received=received, continues=None)
                self.assertEqual([Rule.UNIQUE], rules(wrong))
                caught += 1
        self.assertGreater(caught, 5)


class SupersededEventTests(MutationCase):
    """A compaction may drop an event whose key changed again in the same revision."""

    def test_missing_event_for_a_key_changed_twice_in_one_revision_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            for watch in case.watches:
                for position in event_positions(watch):
                    at, response = watch.received[position]
                    keys = [(event.kv.mod_revision, event.kv.key) for event in response.events]
                    again = [number for number, key in enumerate(keys) if key in keys[number + 1 :]]
                    compacted = self.compacted(case)
                    if again and keys[again[0]][0] > compacted:
                        other = copy_of(response)
                        del other.events[again[0]]
                        received = list(watch.received)
                        received[position] = at, other
                        return with_received(case, watch, received)
            return None

        self.assertCaught(Rule.RELIABLE, mutate)

    def compacted(self, case: Case) -> int:
        return max(
            (operation.request.revision for operation in case.operations if operation.kind == "Compaction"),
            default=0,
        )
