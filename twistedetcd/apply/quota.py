"""The applier that charges writes against the backend quota."""

from collections.abc import Callable
from typing import Any

from zope.interface import implementer

from twistedetcd.apply.costs import quota_cost_bytes, txn_quota_bytes_in_slices
from twistedetcd.apply.large_txn import is_large_txn
from twistedetcd.apply.request import Request
from twistedetcd.apply.txn import unpack_txn_in_slices
from twistedetcd.interfaces import IApplier
from twistedetcd.util.work import SliceBudget, Work, begin


@implementer(IApplier)
class QuotaApplier:
    """
    Reports each request's estimated size to ``spend``; installed only when the quota is nearly used.

    It rejects nothing, because the other members apply the request too. The member raises a NOSPACE alarm
    instead, which stops writes on all members at the same entry.
    """

    def __init__(self, next_applier: IApplier, spend: Callable[[int], None]) -> None:
        self._next_applier = next_applier
        self._spend_quota = spend

    def apply(self, request: Request, context: Any) -> Any:
        if is_large_txn(request, context):
            return begin(self._apply_large_txn(request, context))
        response = self._next_applier.apply(request, context)
        self._spend_quota(quota_cost_bytes(request.kind, request.message))
        return response

    def _apply_large_txn(self, request: Request, context: Any) -> Work[bytes]:
        pace = SliceBudget()
        transaction = yield from unpack_txn_in_slices(request.message, pace)
        cost_bytes = yield from txn_quota_bytes_in_slices(transaction, pace)
        response = self._next_applier.apply(request, context)
        self._spend_quota(cost_bytes)
        return response if isinstance(response, bytes) else (yield from response)
