"""The interval tree finds the ranges that contain a key."""

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.model import in_range
from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.mvcc.intervals import IntervalTree, _IntervalNode

keys = st.binary(min_size=1, max_size=2)
ranges = st.tuples(keys, st.one_of(st.just(b""), keys)).filter(
    lambda range: not range[1] or range[0] < range[1]
)


def assert_balanced(node: _IntervalNode[int] | None) -> int:
    """Assert that a subtree is balanced, and return its height."""
    if node is None:
        return 0
    left, right = assert_balanced(node.left), assert_balanced(node.right)
    assert abs(left - right) <= 1
    assert node.height == max(left, right) + 1
    return node.height


class IntervalTreeTests(SynchronousTestCase):
    """The tree against a dictionary."""

    @extended
    @settings(derandomize=True, max_examples=60)
    @given(st.lists(st.tuples(ranges, st.booleans()), max_size=60), st.lists(keys, max_size=10))
    def test_tree_finds_exactly_the_ranges_containing_a_key(
        self, steps: list[tuple[tuple[bytes, bytes], bool]], query_keys: list[bytes]
    ) -> None:
        tree: IntervalTree[int] = IntervalTree()
        model: dict[tuple[bytes, bytes], int] = {}
        for number, (range, keep) in enumerate(steps):
            if range in model:
                tree.remove(range)
                del model[range]
            elif keep or not model:
                tree.add(range, number)
                model[range] = number
            else:
                removed = min(model)
                tree.remove(removed)
                del model[removed]
            assert_balanced(tree._root)
        self.assertEqual(bool(model), bool(tree))
        self.assertEqual([model[range] for range in sorted(model)], list(tree))
        for key in query_keys:
            expected = [value for range, value in sorted(model.items()) if in_range(key, *range)]
            self.assertEqual(expected, list(tree.values_containing_key(key)))
        expected = [
            value
            for range, value in sorted(model.items())
            if any(in_range(key, *range) for key in query_keys)
        ]
        self.assertEqual(expected, list(tree.values_containing_any_key(sorted(query_keys))))
        for range, value in model.items():
            self.assertEqual(value, tree.get(range))
        self.assertIsNone(tree.get((b"not there", b"")))

    def test_search_among_disjoint_ranges_visits_few_nodes(self) -> None:
        tree: IntervalTree[int] = IntervalTree()
        for number in range(1 << 12):
            tree.add((number.to_bytes(2, "big"), number.to_bytes(2, "big") + b"\0"), number)
        visited = 0
        original = _IntervalNode.__dict__["max_end"]

        class Counting(_IntervalNode[int]):
            __slots__ = ()

            @property
            def max_end(self) -> bytes:  # type: ignore[override]
                nonlocal visited
                visited += 1
                end: bytes = original.__get__(self)
                return end

        nodes = [tree._root]
        while nodes:
            node = nodes.pop()
            if node is not None:
                nodes += [node.left, node.right]
                node.__class__ = Counting  # type: ignore[assignment]
        self.assertEqual([77], list(tree.values_containing_key((77).to_bytes(2, "big"))))
        self.assertLess(visited, 60)
