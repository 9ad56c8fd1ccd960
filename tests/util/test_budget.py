"""A budget's counts and its queue."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.budget import Budget

LIMIT_BYTES = 10

# Each row has a rule, its steps, and then the holders and the waiters.
RULES = [
    ("the last holder may exceed the limit", "hold a 9, hold b 50", {"a": 9, "b": 50}, ""),
    ("a waiter may leave", "wait a 1, wait b 2, release a", {}, "b"),
    ("a waiter keeps its place", "wait a 1, wait b 2, wait a 3", {}, "ab"),
    (
        "holding ignores the limit and the queue",
        "hold a 10, wait b 1, wait c 2, hold c 2",
        {"a": 10, "c": 2},
        "b",
    ),
    ("holding again replaces the size", "hold a 10, hold a 3", {"a": 3}, ""),
    ("releasing twice is harmless", "hold a 1, hold b 2, release a, release a", {"b": 2}, ""),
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

    def test_only_the_oldest_waiter_is_taken_and_only_if_it_fits(self):
        budget = Budget(LIMIT_BYTES)
        budget.wait("large", 9)
        budget.wait("small", 1)
        self.assertIsNone(budget.take_next(lambda holder, size: size == 1))
        taken = [budget.take_next(lambda holder, size: True) for _ in range(3)]
        self.assertEqual([("large", 9), ("small", 1), None], taken)
