"""
The authentication workload, which repeatedly grants and revokes one user's permission.

That user, ``ward``, puts a key continuously. Each put must succeed or fail according to the permission at the
time; while a change is in flight, either result is valid.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedetcd.errors import PermissionDeniedError
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.rpc_pb2 import (
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    PutRequest,
    PutResponse,
)
from twistedetcd.testing.checks import Refused, Unknown
from twistedetcd.testing.simulation.caller import Caller

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.machine import Machine

ROOT_USER, UNRESTRICTED_USER, RESTRICTED_USER = "root", "everybody", "ward"
"""The simulated user names, which are also their passwords."""
RESTRICTED_KEY = b"ward"
PERMISSION_CHANGE_INTERVAL_SECONDS = 2.0
"""Mean time between permission changes."""
PUT_INTERVAL_SECONDS = 0.3
RETRY_DELAY_SECONDS = 0.5
_ALL_KEYS_PERMISSION = Permission(permType=Permission.READWRITE, key=b"\0", range_end=b"\0")
_RESTRICTED_PERMISSION = Permission(permType=Permission.READWRITE, key=RESTRICTED_KEY)


def _auth_setup_requests() -> Iterator[Message]:
    """Yield the requests that create the users and roles and enable authentication."""
    for name in (ROOT_USER, UNRESTRICTED_USER, RESTRICTED_USER):
        yield AuthUserAddRequest(name=name, password=name)
        yield AuthRoleAddRequest(name=name)
        yield AuthUserGrantRoleRequest(user=name, role=name)
    yield AuthRoleGrantPermissionRequest(name=UNRESTRICTED_USER, perm=_ALL_KEYS_PERMISSION)
    yield AuthEnableRequest()


class Administrator:
    """
    A client that enables authentication, then toggles the write permission of the user ``ward``.

    Args:
        caller: Sends requests as root.
        restricted_caller: Sends requests as ``ward``.
        machines: The machines to send requests to.
    """

    def __init__(self, caller: Caller, restricted_caller: Caller, machines: Sequence[Machine]) -> None:
        self._root_caller, self._restricted_caller = caller, restricted_caller
        caller.user, restricted_caller.user = ROOT_USER, RESTRICTED_USER
        self._random = caller.world.random("administrator")
        self._machines = machines
        self._is_stopped = False
        self._known_permission_intervals: list[tuple[float, float, bool]] = []
        """The intervals in which the permission is known, as (start, end, allowed)."""
        self._current_permission_interval: tuple[float, bool] | None = None
        self._indeterminate_request_types: set[type[Message]] = set()
        """
        Request types that have had an unknown outcome. A suspended member may still execute such a request,
        so the effect of the opposite change is no longer certain.
        """

    def run(self) -> list[Deferred[None]]:
        """Start the permission and put loops; their Deferreds fire once they finish after `stop`."""
        return [
            Deferred.fromCoroutine(self._run_permission_loop()),
            Deferred.fromCoroutine(self._put_as_restricted_user()),
        ]

    def stop(self) -> None:
        """Stop sending permission changes and puts."""
        self._is_stopped = True

    async def _run_permission_loop(self) -> None:
        for request in _auth_setup_requests():
            await self._retry_request_until_applied(request)
        while not self._is_stopped:
            await self._toggle_write_permission(True)
            await self._toggle_write_permission(False)

    async def _retry_request_until_applied(self, request: Message) -> None:
        """Retry a request on random members until it is known to have been applied."""
        while not self._is_stopped:
            response: Any = await self._root_caller.ask(self._random.choice(self._machines), request)
            if not isinstance(response, Unknown | Refused) or "already exists" in str(response):
                return
            if "not granted" in str(response):  # an earlier attempt succeeded, but its response was lost
                return
            if isinstance(response, Unknown):
                self._indeterminate_request_types.add(type(request))
            await self._root_caller.pause(RETRY_DELAY_SECONDS)

    async def _toggle_write_permission(self, allowed: bool) -> None:
        """Grant or revoke the test user's permission, then wait for a random time."""
        clock = self._root_caller.world.clock
        if self._current_permission_interval is not None:
            since, before = self._current_permission_interval
            self._known_permission_intervals.append((since, clock.seconds(), before))
            self._current_permission_interval = None
        grant = AuthRoleGrantPermissionRequest(name=RESTRICTED_USER, perm=_RESTRICTED_PERMISSION)
        revoke = AuthRoleRevokePermissionRequest(role=RESTRICTED_USER, key=RESTRICTED_KEY)
        change, opposite = (grant, revoke) if allowed else (revoke, grant)
        await self._retry_request_until_applied(change)
        if not self._is_stopped:
            if type(opposite) not in self._indeterminate_request_types:
                self._current_permission_interval = clock.seconds(), allowed
            await self._root_caller.pause(self._random.expovariate(1 / PERMISSION_CHANGE_INTERVAL_SECONDS))

    async def _put_as_restricted_user(self) -> None:
        number = 0
        while not self._is_stopped:
            number += 1
            request = PutRequest(key=RESTRICTED_KEY, value=b"ward-%d" % number)
            await self._restricted_caller.ask(self._random.choice(self._machines), request)
            await self._restricted_caller.pause(self._random.expovariate(1 / PUT_INTERVAL_SECONDS))

    def check_permission_enforcement(self) -> None:
        """Report puts whose result contradicts the permission in effect throughout the call."""
        world = self._root_caller.world
        for operation in self._restricted_caller.record.operations:
            if operation.client != self._restricted_caller.name or operation.returned_at is None:
                continue
            done = isinstance(operation.outcome, PutResponse)
            denied = isinstance(operation.outcome, Refused) and (
                operation.outcome.text == PermissionDeniedError.message
            )
            if not (done or denied):
                continue
            for begin, end, allowed in self._known_permission_intervals:
                if begin < operation.called_at and operation.returned_at < end and allowed != done:
                    world.problem(
                        RESTRICTED_USER, f"was {'allowed' if allowed else 'denied'} this: {operation}"
                    )
