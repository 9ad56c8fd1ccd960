"""A budget's counts and its queue."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.budget import Budget

LIMIT_BYTES = 10

# Each row has a rule, its steps, and then the holders and the waiters.
RULES = [
    ("the last holder may exceed the limit", "hold a 9, wait b 50, admit_next", {"a": 9, "b": 50}, ""),
    ("a full budget admits no waiter", "hold a 10, wait b 1, admit_next", {"a": 10}, "b"),
    ("the oldest waiter is next", "wait a 50, wait b 1, admit_next, admit_next", {"a": 50}, "b"),
    ("a release makes space", "hold a 10, wait b 2, release a, admit_next", {"b": 2}, ""),
    ("a waiter may leave", "wait a 1, wait b 2, release a, admit_next", {"b": 2}, ""),
    ("a waiter keeps its place", "wait a 1, wait b 2, wait a 3, admit_next", {"a": 3}, "b"),
    ("holding ignores both", "hold a 10, wait b 1, wait c 2, hold c 2", {"a": 10, "c": 2}, "b"),
    ("holding again replaces the size", "hold a 10, hold a 3", {"a": 3}, ""),
    ("releasing twice is harmless", "hold a 1, hold b 2, release a, release a, admit_next", {"b": 2}, ""),
]


class BudgetTests(SynchronousTestCase):
    def test_every_rule_leaves_the_expected_holders_and_waiters(self):
        for rule, steps, held, waiting in RULES:
            budget = Budget(LIMIT_BYTES)
            for step in steps.split(", "):
                method, *words = step.split()
                getattr(budget, method)(*[int(word) if word.isdigit() else word for word in words])
            self.assertEqual(held, budget.held, rule)
            self.assertEqual(sum(held.values()), budget.used_bytes, rule)
            self.assertEqual(list(waiting), list(budget.waiting), rule)

    def test_waiters_that_overtake_keep_their_order(self):
        budget = Budget(LIMIT_BYTES)
        for holder, size in zip("abcd", (9, 1, 9, 1), strict=True):
            budget.wait(holder, size)
        budget.move_to_front(lambda _, size: size == 1)
        self.assertEqual(list("bdac"), list(budget.waiting))

    def test_the_results_say_which_holder_was_admitted(self):
        budget = Budget(LIMIT_BYTES)
        budget.hold("first", LIMIT_BYTES)
        budget.wait("second", 1)
        self.assertIsNone(budget.admit_next())
        budget.release("first")
        self.assertEqual("second", budget.admit_next())
        self.assertIsNone(budget.admit_next())
