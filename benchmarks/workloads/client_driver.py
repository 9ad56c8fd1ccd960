"""
Measure the throughput of one Python etcd client library.

    python client_driver.py CLIENT HOST:PORT SECONDS

This file runs as a script in the client's own virtual environment, because third-party clients have
conflicting dependencies. It prints calls/s as a JSON list: sequential gets, 500 concurrent gets, sequential
puts, 500 concurrent puts.
"""

import json
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

KEY, VALUE = b"bench/client", b"v" * 256
CONCURRENCY_LEVELS = (1, 500)
CALLS_PER_CHECK = 10
"""Number of calls between deadline checks."""


class CallCounter:
    """
    A counter of the calls completed before a deadline.

    Args:
        seconds: Duration of the measurement.
    """

    def __init__(self, seconds: float) -> None:
        self.calls = 0
        self._started = time.perf_counter()
        self._deadline = self._started + seconds

    @property
    def has_time_left(self) -> bool:
        """Whether the deadline is still in the future."""
        return time.perf_counter() < self._deadline

    @property
    def rate(self) -> float:
        """Throughput so far, in calls per second."""
        return self.calls / (time.perf_counter() - self._started)

    async def repeat_call(self, call: Callable[[], Any]) -> None:
        """Repeat ``call`` sequentially until the deadline."""
        while self.has_time_left:
            for _ in range(CALLS_PER_CHECK):
                await call()
            self.calls += CALLS_PER_CHECK


async def _rates(
    seconds: float, client: Any, gather_calls: Callable[[list[Coroutine[Any, Any, None]]], Any]
) -> None:
    await client.put(KEY, VALUE)
    rates = []
    for call in (lambda: client.get(KEY), lambda: client.put(KEY, VALUE)):
        for number in CONCURRENCY_LEVELS:
            count = CallCounter(seconds)
            await gather_calls([count.repeat_call(call) for _ in range(number)])
            rates.append(count.rate)
    print(json.dumps(rates))


def ours(address: str, seconds: float, in_process: bool = False) -> None:
    """Benchmark this package's client, over the network or against an embedded member."""
    from twisted.internet.defer import Deferred, gatherResults
    from twisted.internet.task import react

    from twistedetcd.client.channel import connect
    from twistedetcd.client.client import EtcdClient
    from twistedetcd.config import parse
    from twistedetcd.service import EtcdService

    async def main(reactor: Any) -> None:
        def gather_calls(calls: list[Coroutine[Any, Any, None]]) -> Any:
            return gatherResults([Deferred.fromCoroutine(call) for call in calls])

        if not in_process:
            client = EtcdClient(connect(reactor, [address]), reactor)
            await _rates(seconds, client, gather_calls)
            await client.close()
            return
        urls = [f"--{what}-client-urls=http://127.0.0.1:0" for what in ("listen", "advertise")]
        etcd = EtcdService(
            parse([f"--data-dir={address}", "--peer-transport=none", *urls], {}, open), reactor
        )
        etcd.startService()
        await etcd.ready
        await _rates(seconds, etcd.client, gather_calls)
        await etcd.stopService()

    react(lambda reactor: Deferred.fromCoroutine(main(reactor)))


def aetcd(address: str, seconds: float) -> None:
    """Benchmark the aetcd client on asyncio."""
    import asyncio

    import aetcd as package  # type: ignore[import-not-found]

    async def main() -> None:
        host, _, port = address.rpartition(":")
        async with package.Client(host=host, port=int(port)) as client:
            await _rates(seconds, client, lambda calls: asyncio.gather(*calls))

    asyncio.run(main())


def etcd3(address: str, seconds: float) -> None:
    """Benchmark the etcd3 client, with one thread per concurrent call."""
    import etcd3 as package  # type: ignore[import-not-found]

    host, _, port = address.rpartition(":")
    _threaded_rates(seconds, package.client(host=host, port=int(port)))


def aio(address: str, seconds: float) -> None:
    """Benchmark this package's asyncio client."""
    import asyncio

    from twistedetcd.aio import connect

    async def main() -> None:
        async with connect(address) as client:
            await _rates(seconds, client, lambda calls: asyncio.gather(*calls))

    asyncio.run(main())


def sync(address: str, seconds: float) -> None:
    """Benchmark this package's blocking client, with one thread per concurrent call."""
    from twistedetcd.sync import connect

    with connect(address) as client:
        _threaded_rates(seconds, client)


def _threaded_rates(seconds: float, client: Any) -> None:
    client.put(KEY, VALUE)
    rates = []
    for call in (lambda: client.get(KEY), lambda: client.put(KEY, VALUE)):
        for number in CONCURRENCY_LEVELS:
            counts = [CallCounter(seconds) for _ in range(number)]

            def repeat_call(count: CallCounter, call: Callable[[], Any] = call) -> None:
                while count.has_time_left:
                    call()
                    count.calls += 1

            threads = [threading.Thread(target=repeat_call, args=(count,)) for count in counts]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            rates.append(sum(count.rate for count in counts))
    print(json.dumps(rates))


if __name__ == "__main__":
    _, client, address, seconds = sys.argv
    if client == "in process":
        ours(address, float(seconds), in_process=True)
    else:
        clients: dict[str, Callable[[str, float], None]] = {"aio": aio, "aetcd": aetcd, "sync": sync}
        clients |= {"etcd3": etcd3, "twistedetcd": ours}
        clients[client](address, float(seconds))
