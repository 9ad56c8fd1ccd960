"""Entry point that runs every consistency check on a history."""

from collections.abc import Mapping, Sequence

from twistedetcd.testing.checks.durability import check_durability
from twistedetcd.testing.checks.hashes import check_kv_hashes_agree
from twistedetcd.testing.checks.history import History, Witness
from twistedetcd.testing.checks.leases import LeaseTerms, check_leases
from twistedetcd.testing.checks.linearizable import check_linearizability
from twistedetcd.testing.checks.locks import LockHolding, check_locks, lock_claims_from_operations
from twistedetcd.testing.checks.monotonic import check_monotonic_revisions
from twistedetcd.testing.checks.rules import Violation
from twistedetcd.testing.checks.timeline import CommitTimeline
from twistedetcd.testing.checks.watches import check_watches


def check(
    history: History,
    witness: Witness | None = None,
    *,
    members: Mapping[str, Witness] | None = None,
    terms: LeaseTerms | None = None,
    held: Sequence[LockHolding] = (),
    settled: bool = False,
) -> list[Violation]:
    """
    Check a client history against etcd's guarantees.

    Args:
        history: The recorded operations and watches.  It must include every write, even automatic
            compactions; anything else may be omitted.
        witness: The committed changes.  Without it, leases and locks are not checked and the other checks are
            much weaker.
        members: The final history of each up-to-date member, by name.
        terms: Timing tolerances for lease expiry.
        held: Locks that clients took without the Lock service.
        settled: Whether all changes had time to reach the watches that are still open.

    Returns:
        All violations found; a single bug often causes several.
    """
    operations = history.operations
    timeline = CommitTimeline(history)
    order = check_linearizability(operations, witness, timeline)
    found = [*order.violations, *check_monotonic_revisions(operations), *check_kv_hashes_agree(operations)]
    found += check_watches(history, witness, settled)
    found += check_durability(operations, members or {})
    if witness is not None:
        found += check_leases(operations, witness, timeline, order.expired_leases, terms or LeaseTerms())
        found += check_locks([*lock_claims_from_operations(operations), *held], witness)
    return found
