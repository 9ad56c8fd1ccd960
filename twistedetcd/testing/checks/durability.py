"""Checks that every acknowledged write is on every member that is up to date."""

from collections.abc import Iterator, Mapping, Sequence

from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.testing.checks.effects import has_created_revision, reported_key_changes
from twistedetcd.testing.checks.history import Change, Operation, Witness
from twistedetcd.testing.checks.rules import Rule, Violation


def check_durability(operations: Sequence[Operation], members: Mapping[str, Witness]) -> Iterator[Violation]:
    """
    Look for every acknowledged write in every member's history.

    Args:
        operations: All recorded operations.
        members: The history of each member that had time to catch up.  Compacted revisions are skipped.
    """
    writes = [operation for operation in operations if has_created_revision(operation)]
    for name, history in members.items():
        for write in writes:
            revision = write.revision
            if revision <= history.base_revision:
                continue
            change = history.change(revision)
            if change is None or not _revision_contains_write(change, write):
                description = "no change" if change is None else "a different change"
                text = f"{name} has {description} at acknowledged revision {revision}"
                yield Violation(Rule.DURABLE, text, [write])
    yield from _check_member_histories_agree(members)


def _revision_contains_write(change: Change, write: Operation) -> bool:
    """Return whether a revision has the puts (in order) and delete count that a write's response reports."""
    puts, deleted = reported_key_changes(write)
    committed_puts = [(event.kv.key, event.kv.value) for event in change.events if event.type == Event.PUT]
    return (len(committed_puts), len(change.events)) == (len(puts), len(puts) + deleted) and all(
        key == put_key and value in (None, put_value)
        for (key, value), (put_key, put_value) in zip(puts, committed_puts, strict=True)
    )


def _check_member_histories_agree(members: Mapping[str, Witness]) -> Iterator[Violation]:
    """Compare each member's history with the first member's, over the revisions that both retain."""
    first_name, first = next(iter(members.items()), ("", None))
    for name, other in members.items():
        assert first is not None
        if other.revision != first.revision:
            text = f"{first_name} ends at revision {first.revision}, {name} at {other.revision}"
            yield Violation(Rule.SAME_HISTORY, text)
            continue
        for revision in range(max(first.base_revision, other.base_revision) + 1, first.revision + 1):
            first_change, other_change = first.change(revision), other.change(revision)
            assert first_change is not None and other_change is not None
            if list(first_change.events) != list(other_change.events):
                text = f"{first_name} and {name} have different changes at revision {revision}"
                yield Violation(Rule.SAME_HISTORY, text)
                break
