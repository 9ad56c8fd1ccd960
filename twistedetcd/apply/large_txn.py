"""Lets each applier examine a large transaction in slices before it passes the transaction on."""

from collections.abc import Callable

from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request
from twistedetcd.apply.txn import SMALL_TXN_BYTES_MAX, Transaction, unpack_txn_in_slices
from twistedetcd.interfaces import IApplier
from twistedetcd.raft.types import Entry
from twistedetcd.util.work import SliceBudget, Work


def is_large_txn(request: Request, entry: Entry) -> bool:
    """Return whether a committed request may have too many operations to examine without yielding."""
    return request.kind == kinds.TXN and len(entry.data) > SMALL_TXN_BYTES_MAX


def examine_and_apply(
    examine: Callable[[Transaction, SliceBudget], Work[None]],
    next_applier: IApplier,
    request: Request,
    entry: Entry,
) -> Work[bytes]:
    """
    Apply a transaction, unless ``examine`` raises an error.

    No other entry is applied between the slices, so what ``examine`` found still holds afterwards.
    """
    pace = SliceBudget()
    yield from examine((yield from unpack_txn_in_slices(request.message, pace)), pace)
    response = next_applier.apply(request, entry)
    return response if isinstance(response, bytes) else (yield from response)
