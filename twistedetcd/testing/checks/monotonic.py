"""Checks that the revisions a client observes never decrease."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from twistedetcd.testing.checks.effects import is_linearizable
from twistedetcd.testing.checks.history import Operation
from twistedetcd.testing.checks.rules import Rule, Violation
from twistedetcd.testing.checks.timeline import RunningMaximum


def check_monotonic_revisions(operations: Sequence[Operation]) -> Iterator[Violation]:
    """
    Check each response's revision against those that the client had received before the call.

    Linearizable responses are compared across members, and other responses only within the same member.
    """
    views: defaultdict[tuple[str, str | None], list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.revision and operation.returned_at is not None:
            member = None if is_linearizable(operation.request) else operation.member
            views[operation.client, member].append(operation)
    for view in views.values():
        highest = RunningMaximum([(op.returned_at, op.revision) for op in view if op.returned_at is not None])
        for operation in view:
            revision, before = operation.revision, highest.maximum_before_time(operation.called_at)
            if before is not None and revision < before:
                text = f"client observed revision {revision} after {before}"
                yield Violation(Rule.MONOTONIC, text, [operation])
