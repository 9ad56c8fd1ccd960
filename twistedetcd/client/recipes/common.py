"""Argument checks, key layout and timeouts that the recipes share."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.client.channel import CALL_TIMEOUT_SECONDS
from twistedetcd.client.txn import as_bytes
from twistedetcd.client.waiting import require_reactor_thread
from twistedetcd.errors import CallTimeoutError

ResultT = TypeVar("ResultT")
ManagerT = TypeVar("ManagerT", bound=AbstractAsyncContextManager[Any, None])
QUEUE_SEGMENT, SEMAPHORE_SEGMENT = b"/.queue/", b"/.semaphore/"


def recipe_key_prefix(name: str | bytes, segment: bytes) -> bytes:
    """
    Return the prefix of a recipe's keys.  No name may contain a segment, so no prefix starts with another.

    Raises:
        ValueError: The name is empty or contains a reserved segment.
    """
    name = as_bytes(name, "a name")
    if not name or any(reserved in name + b"/" for reserved in (QUEUE_SEGMENT, SEMAPHORE_SEGMENT)):
        raise ValueError(f"a name must not be empty or contain /.queue or /.semaphore, unlike {name!r}")
    return name + segment


def start_with_timeout(
    clock: IReactorTime,
    attempt: Callable[[bool], Coroutine[Any, Any, ResultT | None]],
    timeout: float | None,
    what: str,
) -> Deferred[ResultT]:
    """
    Start ``attempt(wait)``, and fail with `CallTimeoutError` if it returns ``None`` or takes too long.

    A ``timeout`` of 0 waits for the cluster's response, but not for ``what`` to become available.
    """
    require_reactor_thread(clock)

    def on_timeout(result: Any, seconds: float) -> Any:
        if isinstance(result, Failure) and result.check(CancelledError):
            raise CallTimeoutError(f"waiting for {what} timed out after {seconds:g} s")
        return result

    def require_result(result: ResultT | None) -> ResultT:
        if result is None:
            raise CallTimeoutError(f"{what} is not available, and the timeout is 0")
        return result

    wait = timeout is None or timeout > 0
    running = Deferred.fromCoroutine(attempt(wait))
    if timeout is not None:
        running.addTimeout(timeout if wait else CALL_TIMEOUT_SECONDS, clock, on_timeout)
    return running.addCallback(require_result)


class EnterableDeferred(Deferred[ManagerT]):
    """A Deferred of a context manager, which ``async with`` accepts with or without ``await``."""

    def __init__(self, source: Deferred[ManagerT]) -> None:
        super().__init__(lambda _: source.cancel())
        source.chainDeferred(self)

    async def __aenter__(self) -> ManagerT:
        self._entered_manager = await self
        await self._entered_manager.__aenter__()
        return self._entered_manager

    async def __aexit__(self, *exception: Any) -> None:
        await self._entered_manager.__aexit__(*exception)
