"""Watch throughput and latency. A run is valid if the expected number of events arrives."""

import time
from collections.abc import Iterable
from contextlib import closing
from statistics import median, quantiles

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.client.watchers import MARKER, Watchers
from benchmarks.harness.processes import BenchError
from benchmarks.harness.servers import Server
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row

KEY = b"watched"
REQUEST = messages.put(KEY, MARKER)
CONNECTIONS, STREAMS, WATCHES = 10, 10, 100  # streams per connection; watches per stream in the fan-out
PUTS_IN_FLIGHT = 4  # puts with undelivered events

FAN_OUT = Row("watch-fanout", "One key with 10,000 watches on 100 streams", "events/s")
FAN_OUT_CPU = Row("watch-fanout-cpu", "Server CPU time per event", "µs")
LATENCY = Row("watch-latency", "Put to event with 100 watches, median", "ms")
LATENCY_P99 = Row("watch-latency-p99", "Put to event with 100 watches, p99", "ms")


def _fan_out(server: Server, seconds: float) -> list[float]:
    each = CONNECTIONS * STREAMS * WATCHES
    with (
        closing(Watchers(server.port, [[[KEY] * WATCHES] * STREAMS] * CONNECTIONS)) as watchers,
        closing(Client(server.port)) as writer,
    ):
        put: Iterable[bytes] = ()
        events, puts, received, cpu_seconds = watchers.events(), 0, 0, server.settle()
        now = started = time.perf_counter()
        while now < started + seconds or received < puts * each:
            if now < started + seconds and received >= (puts - PUTS_IN_FLIGHT + 1) * each:
                list(put)  # the previous put's response
                put, puts = writer.stream(messages.PUT, REQUEST), puts + 1
            count, now = next(events)
            received += count
        cpu_seconds = server.cpu_seconds() - cpu_seconds
    if received != puts * each:
        raise BenchError(f"{received:,} events arrived instead of {puts * each:,}")
    server.settle()
    return [received / (now - started), cpu_seconds / received * 1e6]


def _latency(server: Server, seconds: float) -> list[float]:
    latencies: list[float] = []
    with (
        closing(Watchers(server.port, [[[KEY]] * STREAMS] * CONNECTIONS)) as watchers,
        closing(Client(server.port)) as writer,
    ):
        events, end = watchers.events(), time.perf_counter() + seconds
        while (started := time.perf_counter()) < end or not latencies:
            # Sent as a stream, so that events can be read before the put's response.
            put, expected = writer.stream(messages.PUT, REQUEST), len(latencies) + CONNECTIONS * STREAMS
            while len(latencies) < expected:
                count, now = next(events)
                latencies += [1000 * (now - started)] * count
            if len(list(put)) != 1 or len(latencies) != expected:
                raise BenchError("a put did not cause exactly one event per watch")
    return [median(latencies), quantiles(latencies, n=100)[-1]]


def _run(session: Session) -> None:
    with session.servers() as servers:
        session.compare_timed([LATENCY, LATENCY_P99], servers, _latency)
        session.compare_timed([FAN_OUT, FAN_OUT_CPU], servers, _fan_out)


GROUP = Group("watches", [LATENCY, LATENCY_P99, FAN_OUT, FAN_OUT_CPU], _run)
