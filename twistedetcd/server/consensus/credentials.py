"""
Keeps a change of users or roles from failing the writes that wait for their turn.

An entry carries the auth revision at which its caller was checked, and is rejected if that is old when it is
applied. Without renewal, adding one user would fail every waiting write of a burst.
"""

from twistedetcd.apply.request import Request, replace_caller
from twistedetcd.auth.store import AuthStore, Caller


def is_renewable(auth: AuthStore, caller: Caller) -> bool:
    """Return whether the credentials of an arriving write are current. Stale ones must still fail it."""
    return caller.revision >= auth.revision


def renew_credentials(
    auth: AuthStore, caller: Caller, data: bytes, request: Request
) -> tuple[bytes, Request]:
    """Return a write's entry data and request at the current auth revision, if its caller is still valid."""
    renewed = auth.renew(caller)
    if renewed == caller:
        return data, request
    return replace_caller(data, caller, renewed), request._replace(auth_revision=renewed.revision)
