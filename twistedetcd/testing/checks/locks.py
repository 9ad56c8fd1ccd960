"""Checks mutual exclusion: only the first client in a lock's wait queue holds the lock."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse
from twistedetcd.testing.checks.history import Operation, Witness
from twistedetcd.testing.checks.rules import Rule, Violation


class Holding(NamedTuple):
    """
    A client's belief that it holds a lock at some revision.

    Attributes:
        line: The common prefix of the keys of all clients that wait for the lock.
        key: The client's own key.
        revision: The revision of the response that indicated the acquisition.
        record: The object to print in a violation report.
    """

    line: bytes
    key: bytes
    revision: int
    record: object


def holdings(operations: Sequence[Operation]) -> list[Holding]:
    """Return a `Holding` for each successful Lock RPC."""
    return [
        Holding(
            operation.request.name + b"/", operation.outcome.key, operation.outcome.header.revision, operation
        )
        for operation in operations
        if isinstance(operation.request, LockRequest) and isinstance(operation.outcome, LockResponse)
    ]


class _Place(NamedTuple):
    """A key in a lock's wait queue, with the revisions that created and deleted it."""

    created: int
    key: bytes
    deleted: int | None


def check_locks(held: Sequence[Holding], witness: Witness) -> Iterator[Violation]:
    """
    Check that each lock holder's key has the lowest create revision under the lock's prefix.

    Keys created in the same revision would tie, so overlapping holders are checked separately.
    """
    by_line: defaultdict[bytes, list[Holding]] = defaultdict(list)
    for holding in held:
        if witness.base_revision <= holding.revision <= witness.revision:
            by_line[holding.line].append(holding)
    for line, members in by_line.items():
        places = list(_places(line, witness))
        holders: list[tuple[int, _Place, Holding]] = []
        for holding in members:
            there = [place for place in places if _is_there(place, holding.revision)]
            own = [place for place in there if place.key == holding.key]
            if not own:
                text = f"lock holder's key {holding.key!r} does not exist at revision {holding.revision}"
                yield Violation(Rule.ONE_HOLDER, text, [holding.record])
                continue
            first = min(there, key=lambda place: place.created)
            if first.created < own[0].created:
                text = f"{first.key!r} is ahead of lock holder {holding.key!r} at revision {holding.revision}"
                yield Violation(Rule.ONE_HOLDER, text, [holding.record])
            holders.append((holding.revision, own[0], holding))
        yield from _overlaps(sorted(holders, key=lambda holder: holder[0]))


def _overlaps(holders: Sequence[tuple[int, _Place, Holding]]) -> Iterator[Violation]:
    longest: tuple[int, _Place, Holding] | None = None
    for holder in holders:
        revision, place, holding = holder
        if longest is not None and longest[1] != place and _is_there(longest[1], revision):
            text = f"{longest[1].key!r} and {place.key!r} both hold the lock at revision {revision}"
            yield Violation(Rule.ONE_HOLDER, text, [longest[2].record, holding.record])
        longest = max(longest or holder, holder, key=lambda one: one[1].deleted or inf)


def _is_there(place: _Place, revision: int) -> bool:
    return place.created <= revision and (place.deleted is None or revision < place.deleted)


def _places(line: bytes, witness: Witness) -> Iterator[_Place]:
    since = {item.key: item.create_revision for item in witness.base if item.key.startswith(line)}
    for change in witness.changes:
        for event in change.events:
            key = event.kv.key
            if not key.startswith(line):
                continue
            if event.type == Event.PUT:
                since.setdefault(key, event.kv.create_revision)
            elif key in since:
                yield _Place(since.pop(key), key, change.revision)
    for key, created in since.items():
        yield _Place(created, key, None)
