"""
An interval tree for finding the ranges that contain a key.

It is an AVL tree ordered by range start.  Each node stores its subtree's maximum end, to prune searches.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence

KeyRange = tuple[bytes, bytes]
"""A half-open key range; an empty end is unbounded."""


class _IntervalNode[ValueT]:
    __slots__ = ("height", "left", "max_end", "range", "right", "value")

    def __init__(self, range: KeyRange, value: ValueT) -> None:
        self.range = range
        self.value = value
        self.left: _IntervalNode[ValueT] | None = None
        self.right: _IntervalNode[ValueT] | None = None
        self.height = 1
        self.max_end = range[1]
        """The maximum range end in this subtree; empty if any range is unbounded."""


class IntervalTree[ValueT]:
    """A map from ranges to values."""

    def __init__(self) -> None:
        self._root: _IntervalNode[ValueT] | None = None

    def __bool__(self) -> bool:
        return self._root is not None

    def __iter__(self) -> Iterator[ValueT]:
        return _subtree_values(self._root)

    def get(self, range: KeyRange) -> ValueT | None:
        """Return the value for exactly this range, or ``None``."""
        node = self._root
        while node is not None and node.range != range:
            node = node.left if range < node.range else node.right
        return None if node is None else node.value

    def add(self, range: KeyRange, value: ValueT) -> None:
        """Insert a range, which must not be present."""
        self._root = _insert_node(self._root, _IntervalNode(range, value))

    def remove(self, range: KeyRange) -> None:
        """Remove a range, which must be present."""
        self._root = _remove_node(self._root, range)

    def values_containing_key(self, key: bytes) -> Iterator[ValueT]:
        """Yield the values of the ranges that contain ``key``, ordered by range start."""
        return _values_containing_key(self._root, key)

    def values_containing_any_key(self, keys: Sequence[bytes]) -> Iterator[ValueT]:
        """Yield the value of each range that contains any of the sorted ``keys``, once."""
        return _values_containing_any_key(self._root, keys, 0, len(keys))


def _values_containing_key[ValueT](node: _IntervalNode[ValueT] | None, key: bytes) -> Iterator[ValueT]:
    # Recurse into left subtrees only, and loop over right ones.
    while node is not None and (not node.max_end or key < node.max_end):
        if node.left is not None:
            yield from _values_containing_key(node.left, key)
        start, end = node.range
        if key < start:
            return
        if not end or key < end:
            yield node.value
        node = node.right


def _values_containing_any_key[ValueT](
    node: _IntervalNode[ValueT] | None, keys: Sequence[bytes], low: int, high: int
) -> Iterator[ValueT]:
    # Only keys[low:high] can match this subtree; prune it if there are none.
    while node is not None:
        if node.max_end:
            high = bisect_left(keys, node.max_end, low, high)
        if low == high:
            return
        if node.left is not None:
            yield from _values_containing_any_key(node.left, keys, low, high)
        start, end = node.range
        low = bisect_left(keys, start, low, high)
        if low < high and (not end or keys[low] < end):
            yield node.value
        node = node.right


def _subtree_values[ValueT](node: _IntervalNode[ValueT] | None) -> Iterator[ValueT]:
    while node is not None:
        yield from _subtree_values(node.left)
        yield node.value
        node = node.right


def _insert_node[ValueT](
    node: _IntervalNode[ValueT] | None, new: _IntervalNode[ValueT]
) -> _IntervalNode[ValueT]:
    if node is None:
        return new
    if new.range < node.range:
        node.left = _insert_node(node.left, new)
    else:
        node.right = _insert_node(node.right, new)
    return _rebalance_subtree(node)


def _remove_node[ValueT](node: _IntervalNode[ValueT] | None, range: KeyRange) -> _IntervalNode[ValueT] | None:
    assert node is not None, "the range is not in the tree"
    if range < node.range:
        node.left = _remove_node(node.left, range)
    elif range > node.range:
        node.right = _remove_node(node.right, range)
    elif node.left is None or node.right is None:
        return node.left or node.right
    else:
        successor = node.right
        while successor.left is not None:
            successor = successor.left
        successor.right = _remove_node(node.right, successor.range)
        successor.left = node.left
        node = successor
    return _rebalance_subtree(node)


def _update_height_and_max_end[ValueT](node: _IntervalNode[ValueT]) -> int:
    """Recompute an AVL node's height and maximum range end; return its left minus right subtree height."""
    height = balance = 0
    max_end = node.range[1]
    left, right = node.left, node.right
    if left is not None:
        height = balance = left.height
        if max_end and (not left.max_end or left.max_end > max_end):
            max_end = left.max_end
    if right is not None:
        balance -= right.height
        if right.height > height:
            height = right.height
        if max_end and (not right.max_end or right.max_end > max_end):
            max_end = right.max_end
    node.height = height + 1
    node.max_end = max_end
    return balance


def _rebalance_subtree[ValueT](node: _IntervalNode[ValueT]) -> _IntervalNode[ValueT]:
    """Restore a subtree's AVL balance after one insertion or removal, and return its new root."""
    balance = _update_height_and_max_end(node)
    if balance > 1:
        assert node.left is not None
        if _update_height_and_max_end(node.left) < 0:
            node.left = _rotate_left(node.left)
        return _rotate_right(node)
    if balance < -1:
        assert node.right is not None
        if _update_height_and_max_end(node.right) > 0:
            node.right = _rotate_right(node.right)
        return _rotate_left(node)
    return node


def _rotate_right[ValueT](node: _IntervalNode[ValueT]) -> _IntervalNode[ValueT]:
    top = node.left
    assert top is not None
    node.left, top.right = top.right, node
    _update_height_and_max_end(node)
    _update_height_and_max_end(top)
    return top


def _rotate_left[ValueT](node: _IntervalNode[ValueT]) -> _IntervalNode[ValueT]:
    top = node.right
    assert top is not None
    node.right, top.left = top.left, node
    _update_height_and_max_end(node)
    _update_height_and_max_end(top)
    return top
