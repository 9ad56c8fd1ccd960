"""The applier that charges writes against the backend quota."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zope.interface import implementer

from twistedetcd.apply.costs import quota_cost_bytes
from twistedetcd.apply.request import Request
from twistedetcd.interfaces import IApplier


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
        response = self._next_applier.apply(request, context)
        self._spend_quota(quota_cost_bytes(request.kind, request.message))
        return response
