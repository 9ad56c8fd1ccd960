"""
Measure the CPU time that one asyncio etcd client library takes.

    python client_cpu_driver.py CLIENT HOST:PORT SECONDS

This file runs as a script in the client's own virtual environment, as ``client_driver.py`` does. It prints
µs as a JSON list: per get and per put with 500 in flight, per free lock, per key of a mirror that is loaded
and iterated, and per change that is written and then read from that mirror.
"""

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

KEY, VALUE = b"bench/client", b"v" * 256
MIRROR_PREFIX, MIRROR_END = b"bench/mirror/", b"bench/mirror0"
MIRROR_VALUE = b"v" * 100
CALLS_IN_FLIGHT = 500


def mirror_key(number: int) -> bytes:
    """Return one of the keys that the member must have before this script starts."""
    return MIRROR_PREFIX + b"%08d" % number


CHANGED_KEY = mirror_key(0)
OpenMirror = tuple[int, Callable[[], Awaitable[object]]]
"""The number of loaded keys, and a function that waits for the next change and reads it from the copy."""


@asynccontextmanager
async def _aio_mirror(client: Any) -> AsyncIterator[OpenMirror]:
    async with client.mirror(MIRROR_PREFIX, MIRROR_END) as mirror:
        events = aiter(mirror)
        key_count = len(mirror.records)
        for _ in range(key_count):
            await anext(events)

        async def read_change() -> object:
            event = await anext(events)
            return mirror.records[event.kv.key]

        yield key_count, read_change


@asynccontextmanager
async def _aetcd_mirror(client: Any) -> AsyncIterator[OpenMirror]:
    """Keep a plain dictionary up to date, because aetcd has no mirror."""
    records = {record.key: record for record in await client.get_prefix(MIRROR_PREFIX)}
    watch = await client.watch_prefix(MIRROR_PREFIX)
    events = aiter(watch)

    async def read_change() -> object:
        event = await anext(events)
        records[event.kv.key] = event.kv
        return records[event.kv.key]

    try:
        yield len(records), read_change
    finally:
        await watch.cancel()


async def _microseconds_per_call(call: Callable[[], Awaitable[object]], tasks: int, seconds: float) -> float:
    deadline = time.perf_counter() + seconds

    async def repeat() -> int:
        count = 0
        while not count or time.perf_counter() < deadline:
            await call()
            count += 1
        return count

    started_at = time.process_time()
    counts = await asyncio.gather(*[repeat() for _ in range(tasks)])
    return (time.process_time() - started_at) / sum(counts) * 1e6


async def _measure(name: str, address: str, seconds: float) -> list[float]:
    if name == "aio":
        from twistedetcd.aio import connect

        connecting: Any = connect(address)
        open_mirror = _aio_mirror
    else:
        import aetcd  # type: ignore[import-not-found]

        host, _, port = address.rpartition(":")
        connecting = aetcd.Client(host=host, port=int(port), options={"grpc.max_receive_message_length": -1})
        open_mirror = _aetcd_mirror

    async def take_lock() -> None:
        async with client.lock(b"bench/lock"):
            pass

    async def change() -> None:
        await client.put(CHANGED_KEY, MIRROR_VALUE)
        await read_change()

    async with connecting as client:
        await client.put(KEY, VALUE)
        costs = [
            await _microseconds_per_call(lambda: client.get(KEY), CALLS_IN_FLIGHT, seconds),
            await _microseconds_per_call(lambda: client.put(KEY, VALUE), CALLS_IN_FLIGHT, seconds),
            await _microseconds_per_call(take_lock, 1, seconds),
        ]
        started_at = time.process_time()
        async with open_mirror(client) as (key_count, read_change):
            costs.append((time.process_time() - started_at) / key_count * 1e6)
            costs.append(await _microseconds_per_call(change, 1, seconds))
    return costs


if __name__ == "__main__":
    print(json.dumps(asyncio.run(_measure(sys.argv[1], sys.argv[2], float(sys.argv[3])))))
