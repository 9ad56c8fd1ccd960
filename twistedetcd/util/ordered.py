"""
Sorted maps and sets for PyPy, implementing the subset of the ``BTrees`` API that this project uses.

A map is a dictionary plus a sorted list of its keys.  On PyPy, a lookup among a million keys takes under
1 µs, against 10 µs with pure-Python ``BTrees``.  On CPython, ``BTrees`` uses less memory.
"""

from collections.abc import Callable, Iterator
from typing import Any

from sortedcontainers import SortedList

_MISSING_SENTINEL: Any = object()


class RangeView:
    """
    A view of a key range in a sorted map, valid until a key is added or removed.

    Args:
        keys: All keys of the map.
        first: The lower bound, or ``None``.
        last: The upper bound, or ``None``.
        excludemin: Whether to exclude ``first`` or, without a lower bound, the smallest key.
        excludemax: Whether to exclude ``last`` or, without an upper bound, the largest key.
        item_for_key: Maps each key to the item that the view returns; by default the key itself.
    """

    def __init__(
        self,
        keys: SortedList,
        first: Any,
        last: Any,
        excludemin: bool,
        excludemax: bool,
        item_for_key: Callable[[Any], Any] | None = None,
    ) -> None:
        self._sorted_keys, self._item_for_key = keys, item_for_key
        if first is None:
            self._start_index = int(excludemin)
        else:
            self._start_index = keys.bisect_right(first) if excludemin else keys.bisect_left(first)
        if last is None:
            end = len(keys) - excludemax
        else:
            end = keys.bisect_left(last) if excludemax else keys.bisect_right(last)
        self._end_index = max(self._start_index, end)

    def __len__(self) -> int:
        return self._end_index - self._start_index

    def __iter__(self) -> Iterator[Any]:
        keys: Iterator[Any] = self._sorted_keys.islice(self._start_index, self._end_index)
        return keys if self._item_for_key is None else map(self._item_for_key, keys)

    def __getitem__(self, position: int) -> Any:
        """Return the item at an index; a negative index counts from the end."""
        at = position + (self._end_index if position < 0 else self._start_index)
        if not self._start_index <= at < self._end_index:
            raise IndexError(f"index {position} is out of range for {len(self)} items")
        key = self._sorted_keys[at]
        return key if self._item_for_key is None else self._item_for_key(key)


class OOBTree[KeyT, ValueT]:
    """A sorted map that stands in for ``BTrees.OOBTree.OOBTree``."""

    def __init__(self) -> None:
        self._values_by_key: dict[KeyT, ValueT] = {}
        self._sorted_keys = SortedList()
        self.get = self._values_by_key.get

    def __len__(self) -> int:
        return len(self._values_by_key)

    def __contains__(self, key: KeyT) -> bool:
        return key in self._values_by_key

    def __iter__(self) -> Iterator[KeyT]:
        return iter(self._sorted_keys)

    def __getitem__(self, key: KeyT) -> ValueT:
        return self._values_by_key[key]

    def __setitem__(self, key: KeyT, value: ValueT) -> None:
        if key not in self._values_by_key:
            self._sorted_keys.add(key)
        self._values_by_key[key] = value

    def __delitem__(self, key: KeyT) -> None:
        del self._values_by_key[key]
        self._sorted_keys.remove(key)

    def insert(self, key: KeyT, value: ValueT) -> int:
        """Insert a key and value unless the key exists; return 1 if it was added, else 0."""
        if key in self._values_by_key:
            return 0
        self[key] = value
        return 1

    def setdefault(self, key: KeyT, value: ValueT) -> ValueT:
        """Insert a key and value unless the key exists; return the key's value."""
        self.insert(key, value)
        return self._values_by_key[key]

    def pop(self, key: KeyT, default: Any = _MISSING_SENTINEL) -> Any:
        """
        Remove a key and return its value.

        Raises:
            KeyError: The key is missing and no default is given.
        """
        if key not in self._values_by_key and default is not _MISSING_SENTINEL:
            return default
        value = self._values_by_key.pop(key)
        self._sorted_keys.remove(key)
        return value

    def maxKey(self, most: KeyT | None = None) -> KeyT:
        """
        Return the largest key, or the largest that does not exceed ``most``.

        Raises:
            ValueError: There is no such key.
        """
        keys = self.keys(None, most)
        if not keys:
            raise ValueError(f"the map has no key within the upper bound {most!r}")
        greatest: KeyT = keys[-1]
        return greatest

    def keys(
        self, min: Any = None, max: Any = None, excludemin: bool = False, excludemax: bool = False
    ) -> RangeView:
        """Return a view of the keys from ``min`` to ``max``; see `RangeView`."""
        return RangeView(self._sorted_keys, min, max, excludemin, excludemax)

    def values(
        self, min: Any = None, max: Any = None, excludemin: bool = False, excludemax: bool = False
    ) -> RangeView:
        """Return a view of the values for the keys from ``min`` to ``max``."""
        return RangeView(self._sorted_keys, min, max, excludemin, excludemax, self._values_by_key.__getitem__)

    def items(
        self, min: Any = None, max: Any = None, excludemin: bool = False, excludemax: bool = False
    ) -> RangeView:
        """Return a view of the ``(key, value)`` pairs from ``min`` to ``max``."""
        return RangeView(
            self._sorted_keys, min, max, excludemin, excludemax, lambda key: (key, self._values_by_key[key])
        )

    def itervalues(self, *limits: Any) -> Iterator[ValueT]:
        """Iterate over the values in a key range."""
        return iter(self.values(*limits))

    def iteritems(self, *limits: Any) -> Iterator[tuple[KeyT, ValueT]]:
        """Iterate over the ``(key, value)`` pairs in a key range."""
        return iter(self.items(*limits))


class OOTreeSet[KeyT](OOBTree[KeyT, None]):
    """A sorted set, implemented as a sorted map with ``None`` values."""

    def add(self, key: KeyT) -> int:
        """Add a key; return 1 if it was new, else 0."""
        return self.insert(key, None)

    def remove(self, key: KeyT) -> None:
        """
        Remove a key from the set.

        Raises:
            KeyError: The key is missing.
        """
        del self[key]
