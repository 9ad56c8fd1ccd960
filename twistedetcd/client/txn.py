"""
Builders for the conditions and operations of a transaction::

    await client.txn(
        [Key(b"jobs/1").version == 0],  # if there is no such key
        [put(b"jobs/1", b"new")],
        [get(b"jobs/1")],  # else
    )
"""

from collections.abc import Iterable
from math import ceil, isfinite
from typing import Any, Literal, NoReturn

from twistedetcd.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    WatchCreateRequest,
)

__all__ = [
    "Compare",
    "EventKind",
    "Key",
    "SortField",
    "as_bytes",
    "as_number",
    "as_positive_number",
    "check_parts",
    "delete",
    "get",
    "prefix",
    "put",
    "range_of",
    "read_request",
    "watch_filters",
]

UNBOUNDED_RANGE_END = b"\0"
"""The range end that means "no upper bound" in etcd's API."""
EventKind = Literal["put", "delete"]
SortField = Literal["key", "value", "version", "create_revision", "mod_revision"]
_SORT_TARGETS = {
    "key": RangeRequest.KEY,
    "value": RangeRequest.VALUE,
    "version": RangeRequest.VERSION,
    "create_revision": RangeRequest.CREATE,
    "mod_revision": RangeRequest.MOD,
}


def prefix(start: str | bytes) -> tuple[bytes, bytes]:
    """
    Return the range of all keys with a prefix, for use as in ``client.range(*prefix(b"jobs/"))``.

    Returns:
        The inclusive start and exclusive end of the range.  The end is empty if there is no upper bound.
    """
    start = as_bytes(start, "a prefix")
    stem = start.rstrip(b"\xff")
    return start or UNBOUNDED_RANGE_END, stem[:-1] + bytes([stem[-1] + 1]) if stem else b""


def as_bytes(value: str | bytes, what: str) -> bytes:
    """
    Return an argument as bytes, encoding a string as UTF-8.  ``what`` names the argument in error messages.

    Raises:
        TypeError: The value is neither a string nor bytes-like.
    """
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, bytes | bytearray | memoryview):
        raise TypeError(f"{what} must be str or bytes, not {value!r}")
    return bytes(value)


def as_number(value: int, what: str) -> int:
    """
    Check that an argument is an integer and return it.  ``what`` names the argument in error messages.

    Raises:
        TypeError: The value is not an integer, for example a `Lease` passed instead of its ``id``.
    """
    if isinstance(value, int):
        return value
    if isinstance(value, float) and isfinite(value):
        raise TypeError(f"{what} must be an integer, not {value!r}: pass one such as {ceil(value)}")
    number = getattr(value, "id", None)
    hint = f"its id, {number}" if isinstance(number, int) else "an integer"
    raise TypeError(f"{what} must be a number, not {value!r}: pass {hint}")


def as_positive_number(value: int, what: str) -> int:
    """Check that an argument is an integer of at least 1 and return it, or raise `ValueError`."""
    if as_number(value, what) < 1:
        raise ValueError(f"{what} must be at least 1, not {value}")
    return value


def range_of(key: str | bytes, end: str | bytes | None) -> dict[str, Any]:
    """
    Return the ``key`` and ``range_end`` request fields for a key or a range.

    Raises:
        TypeError: ``key`` or ``end`` is neither a string nor bytes.
    """
    key = as_bytes(key, "a key")
    if end is None:
        return {"key": key}
    end = as_bytes(end, "a key")
    return {"key": key or UNBOUNDED_RANGE_END, "range_end": end or UNBOUNDED_RANGE_END}


def check_parts(conditions: Any, then: Any, otherwise: Any) -> list[list[Any]]:
    """
    Return a transaction's conditions and its two branches as three lists, iterating over each only once.

    Raises:
        TypeError: An argument is not iterable, or contains an item of the wrong type.
    """
    checked = []
    for parts, kind, example in (
        (conditions, Compare, 'conditions, such as [Key(b"k").version == 0]'),
        (then, RequestOp, 'requests, such as [put(b"k", b"v")]'),
        (otherwise, RequestOp, 'requests, such as [get(b"k")]'),
    ):
        if not isinstance(parts, Iterable):
            raise TypeError(f"a transaction expects a list of {example}, not {parts!r}")
        checked.append(list(parts))
        for part in checked[-1]:
            if not isinstance(part, kind):
                raise TypeError(f"a transaction expects {example}, not {part!r}")
    return checked


def _reject_truth_test(condition: Compare) -> NoReturn:
    raise TypeError(
        "a transaction condition has no truth value, so it cannot be used with and, or, not, if, in or a "
        'chained comparison: list each condition, as in [Key("k").version > 0, Key("k").version < 5]; '
        "for alternatives, use one transaction for each"
    )


# Python would otherwise reduce `a and b` to `b`, and the transaction would silently lose a condition.
Compare.__bool__ = _reject_truth_test  # type: ignore[attr-defined]


class _ComparableField:
    """A field of a key, whose comparison operators build ``Compare`` messages."""

    def __init__(self, keys: dict[str, Any], target: int, name: str) -> None:
        self._key_range = keys
        self._compare_target = target
        self._compare_field_name = name

    def _build_comparison(self, result: int, value: Any) -> Compare:
        """Build a comparison with ``value``; raise `TypeError` if its type does not match the field."""
        what = f"a {self._compare_field_name.replace('_', ' ')}"
        value = as_bytes(value, what) if self._compare_target == Compare.VALUE else as_number(value, what)
        return Compare(
            target=self._compare_target,  # type: ignore[arg-type]
            result=result,  # type: ignore[arg-type]
            **self._key_range,
            **{self._compare_field_name: value},
        )

    def __eq__(self, value: object) -> Compare:  # type: ignore[override]
        return self._build_comparison(Compare.EQUAL, value)

    def __ne__(self, value: object) -> Compare:  # type: ignore[override]
        return self._build_comparison(Compare.NOT_EQUAL, value)

    def __lt__(self, value: object) -> Compare:
        return self._build_comparison(Compare.LESS, value)

    def __gt__(self, value: object) -> Compare:
        return self._build_comparison(Compare.GREATER, value)

    def __le__(self, value: int) -> Compare:
        return self < self._require_integer_operand(value) + 1

    def __ge__(self, value: int) -> Compare:
        return self > self._require_integer_operand(value) - 1

    def _require_integer_operand(self, value: int) -> int:
        """Require an integer for ``<=`` and ``>=``, which etcd lacks and which are emulated by an offset."""
        if self._compare_target == Compare.VALUE:
            raise TypeError("a key's value can only be compared with ==, !=, < or >")
        return as_number(value, f"a {self._compare_field_name.replace('_', ' ')}")

    __hash__ = None  # type: ignore[assignment]


class Key:
    """
    A key or range in a transaction condition, such as ``Key(b"k").version == 0``.

    Args:
        key: The key, or the inclusive start of the range.
        end: The exclusive end of the range.  The condition must then hold for every key in the range.

    Attributes:
        value: The key's value.
        version: The number of puts since the key was created; 0 if it does not exist.
        create_revision: The revision at which the key was created; 0 if it does not exist.
        mod_revision: The revision at which the key was last modified.
        lease: The ID of the key's lease; 0 for none.
    """

    def __init__(self, key: str | bytes, end: str | bytes | None = None) -> None:
        keys = range_of(key, end)
        self.value = _ComparableField(keys, Compare.VALUE, "value")
        self.version = _ComparableField(keys, Compare.VERSION, "version")
        self.create_revision = _ComparableField(keys, Compare.CREATE, "create_revision")
        self.mod_revision = _ComparableField(keys, Compare.MOD, "mod_revision")
        self.lease = _ComparableField(keys, Compare.LEASE, "lease")


def read_request(
    key: str | bytes,
    end: str | bytes | None,
    sort_by: SortField = "key",
    descending: bool = False,
    **fields: Any,
) -> RangeRequest:
    """Build a range request; raise `ValueError` if ``sort_by`` is not a field of a key."""
    request = RangeRequest(**range_of(key, end), **fields)
    if sort_by != "key" or descending:
        if sort_by not in _SORT_TARGETS:
            raise ValueError(f"sort_by must be one of {', '.join(_SORT_TARGETS)}, not {sort_by!r}")
        request.sort_target = _SORT_TARGETS[sort_by]
        request.sort_order = RangeRequest.DESCEND if descending else RangeRequest.ASCEND
    return request


def watch_filters(only: EventKind | None) -> list[WatchCreateRequest.FilterType]:
    """Return the filters that leave a watch only one kind of event; raise `ValueError` for an unknown one."""
    if only is None:
        return []
    if only not in ("put", "delete"):
        raise ValueError(f'only must be "put" or "delete", not {only!r}')
    return [WatchCreateRequest.NODELETE if only == "put" else WatchCreateRequest.NOPUT]


def put(key: str | bytes, value: str | bytes, lease: int = 0, *, prev_kv: bool = False) -> RequestOp:
    """Return a transaction operation that sets a key's value.  ``prev_kv`` returns the record it replaces."""
    value, lease = as_bytes(value, "a value"), as_number(lease, "a lease")
    return RequestOp(request_put=PutRequest(**range_of(key, None), value=value, lease=lease, prev_kv=prev_kv))


def get(
    key: str | bytes,
    end: str | bytes | None = None,
    limit: int = 0,
    *,
    keys_only: bool = False,
    count_only: bool = False,
    sort_by: SortField = "key",
    descending: bool = False,
) -> RequestOp:
    """Return a transaction operation that reads a key or a range, with the options of ``client.range``."""
    return RequestOp(
        request_range=read_request(
            key, end, sort_by, descending, limit=limit, keys_only=keys_only, count_only=count_only
        )
    )


def delete(key: str | bytes, end: str | bytes | None = None, *, prev_kv: bool = False) -> RequestOp:
    """Return a transaction operation that deletes a key or a range.  ``prev_kv`` returns the records."""
    return RequestOp(request_delete_range=DeleteRangeRequest(**range_of(key, end), prev_kv=prev_kv))
