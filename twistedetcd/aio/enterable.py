"""The result of the asyncio methods that work with both ``await`` and ``async with``."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any


class EnterableCoroutine[ManagerT: AbstractAsyncContextManager[Any, None]](Coroutine[Any, Any, ManagerT]):
    """A coroutine that returns a context manager, which ``async with`` accepts with or without ``await``."""

    def __init__(self, coroutine: Coroutine[Any, Any, ManagerT]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, None, ManagerT]:
        return self._coroutine.__await__()

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._coroutine.throw(*exception)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self) -> ManagerT:
        self._entered_manager = await self._coroutine
        await self._entered_manager.__aenter__()
        return self._entered_manager

    async def __aexit__(self, *exception: Any) -> None:
        await self._entered_manager.__aexit__(*exception)
