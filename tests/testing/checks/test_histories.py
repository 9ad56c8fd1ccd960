"""Histories from a correct cluster pass every check."""

from twisted.trial.unittest import SynchronousTestCase

from tests.testing.checks.mutations import SEEDS, world
from tests.testing.checks.world import World
from tests.tiers import LONG, extended
from twistedetcd.testing.checks import Change, Rule, Violation, Witness, check
from twistedetcd.testing.checks.model import ReferenceModel

MORE_SEEDS = range(len(SEEDS), 120 if LONG else 60)


def descriptions(violations: list[Violation]) -> list[str]:
    return [str(violation) for violation in violations]


class HistoryTests(SynchronousTestCase):
    """Random clients, delays, unknown outcomes, compactions, leases, locks, and watches that break."""

    @extended
    def test_checker_finds_no_violations_in_histories_from_a_correct_cluster(self) -> None:
        unknown = resumed = compacted = expired = 0
        for seed in [*SEEDS, *MORE_SEEDS]:
            simulated = world(seed) if seed in SEEDS else World(seed).run()
            found = check(
                simulated.history,
                simulated.witness,
                members={"m": simulated.witness},
                terms=simulated.terms,
                settled=True,
            )
            self.assertEqual([], descriptions(found), seed)
            unknown += sum("unknown" in str(operation) for operation in simulated.operations)
            resumed += sum(watch.continues is not None for watch in simulated.watches)
            compacted += sum(
                bool(response.compact_revision)
                for watch in simulated.watches
                for _, response in watch.received
            )
            expired += simulated.expired
        for reached in (unknown, resumed, compacted, expired):
            self.assertGreater(reached, 100 if LONG else 50)

    @extended
    def test_valid_histories_pass_with_a_partial_or_missing_server_change_log(self) -> None:
        for seed in SEEDS[:20]:
            simulated = world(seed)
            timeless = [Change(change.revision, change.events) for change in simulated.store.changes]
            middle = len(timeless) // 2 + 1
            earlier = ReferenceModel(strict_leases=False)
            for change in timeless[: middle - 1]:
                earlier.commit(change.events)
            base = earlier.scan(b"\0", b"\0", middle)
            later = Witness(timeless[middle - 1 :], base, middle)
            for witness in (Witness(timeless), later, None):
                self.assertEqual(
                    [], descriptions(check(simulated.history, witness, terms=simulated.terms)), seed
                )

    @extended
    def test_long_valid_history_has_no_violations(self) -> None:
        simulated = World(1000, calls=1000).run()
        self.assertEqual(
            [], descriptions(check(simulated.history, simulated.witness, terms=simulated.terms, settled=True))
        )

    def test_server_change_log_with_a_missing_revision_is_rejected(self) -> None:
        changes = world(0).store.changes
        self.assertRaises(ValueError, Witness, changes[:3] + changes[4:])
        self.assertRaises(ValueError, Witness, [Change(2, ())])

    def test_violation_text_names_the_rule_and_the_operations(self) -> None:
        operation = world(0).operations[0]
        text = str(Violation(Rule.ANSWER, "it differs", [operation]))
        self.assertIn("ANSWER: it differs", text)
        self.assertIn(str(operation), text)
        self.assertIn(operation.kind, text)
