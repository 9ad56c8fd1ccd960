"""The ``check`` commands: load tests with the workloads and pass criteria of ``etcdctl``."""

import os
from collections import Counter
from collections.abc import Callable, Coroutine
from itertools import count
from math import sqrt
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl import cluster_check, migration
from twistedetcd.cli.ctl.endpoints import http_get
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import EXIT_INVALID_INPUT, EXIT_UNSUPPORTED_OPTION, CommandError
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, Flag
from twistedetcd.cli.numbers import quoted
from twistedetcd.cli.progress import UNFINISHED_FRACTION_MAX, make_progress_bar
from twistedetcd.client.txn import prefix, range_of
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    DefragmentRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
)

PERF_DURATION_SECONDS = 60
CLEANUP_TIMEOUT_SECONDS = 30.0
PASSING_LATENCY_SECONDS_MAX, PASSING_STDDEV_SECONDS_MAX, PASSING_THROUGHPUT_RATIO_MIN = 0.5, 0.1, 0.9
RESIDENT_MEMORY_METRIC_NAME = "process_resident_memory_bytes"
_WORKLOAD_ALIASES = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}


class _Workload(NamedTuple):
    """A workload: puts (per second for ``perf``, in total for ``datascale``) and concurrent clients."""

    put_count_or_rate: int
    client_count: int


_PERF_WORKLOADS = {
    "s": _Workload(150, 50),
    "m": _Workload(1000, 200),
    "l": _Workload(8000, 500),
    "xl": _Workload(15000, 1000),
}
_DATASCALE_WORKLOADS = {
    "s": _Workload(10_000, 50),
    "m": _Workload(100_000, 200),
    "l": _Workload(1_000_000, 500),
    "xl": _Workload(3_000_000, 1000),
}


class _LoadGenerator:
    """
    A load generator that writes random keys and records latencies and errors.

    Args:
        ctl: The command's context.
        key_bytes: Key length, excluding the prefix.
        value: The value written to every key.
    """

    def __init__(self, ctl: Invocation, key_bytes: int, value: bytes) -> None:
        self.error_counts: Counter[str] = Counter()
        self.latencies_seconds: list[float] = []
        self._ctl = ctl
        self._key_prefix = os.fsencode(ctl.flags["prefix"])
        self._key_padding_bytes = bytes(key_bytes - 8)
        self._put_value = value

    async def put_random_key(self) -> None:
        """Write one random key and record the latency."""
        ctl, clock = self._ctl, self._ctl.runtime.reactor
        key = self._key_prefix + os.urandom(8) + self._key_padding_bytes
        channel = await ctl.channel()
        started_at = clock.seconds()
        try:
            await channel.call("/etcdserverpb.KV/Put", PutRequest(key=key, value=self._put_value))
        except EtcdError as error:
            self.error_counts[ctl.describe_rpc_error(error)] += 1
        self.latencies_seconds.append(clock.seconds() - started_at)

    def print_failures(self) -> None:
        """Print each distinct error with its count."""
        if self.error_counts:
            lines = (f"FAIL: ERROR({reason}) -> {times}" for reason, times in self.error_counts.items())
            self._ctl.output.write_lines(["FAIL: too many errors", *lines])


def _workload_from_load_flag(ctl: Invocation, loads: dict[str, _Workload]) -> _Workload:
    name = _WORKLOAD_ALIASES.get(ctl.flags["load"], ctl.flags["load"])
    if name not in loads:
        raise CommandError(f"unknown load option {name}", EXIT_UNSUPPORTED_OPTION)
    return loads[name]


async def _require_empty_prefix(ctl: Invocation, hint: str) -> None:
    """Raise `CommandError` if keys already exist under the test prefix."""
    key_prefix = ctl.flags["prefix"]
    response = await ctl.call("KV/Range", RangeRequest(**range_of(*prefix(os.fsencode(key_prefix))), limit=1))
    if response.kvs:
        raise CommandError(
            f"prefix {quoted(key_prefix)} has keys. Delete with {hint} first", EXIT_INVALID_INPUT
        )


async def _run_clients_concurrently(clients: int, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    await gatherResults([Deferred.fromCoroutine(work()) for _ in range(clients)])


async def _delete_test_keys(ctl: Invocation, should_compact: bool) -> None:
    channel = await ctl.channel()
    request = DeleteRangeRequest(**range_of(*prefix(os.fsencode(ctl.flags["prefix"]))))
    response: Any = await channel.call("/etcdserverpb.KV/DeleteRange", request, CLEANUP_TIMEOUT_SECONDS)
    if should_compact:
        revision = response.header.revision
        ctl.output.write_lines([f"Compacting with revision {revision}"])
        compaction = CompactionRequest(revision=revision, physical=True)
        await channel.call("/etcdserverpb.KV/Compact", compaction, CLEANUP_TIMEOUT_SECONDS)
        ctl.output.write_lines([f"Compacted with revision {revision}"])


async def _defragment_endpoints(ctl: Invocation) -> None:
    for endpoint in await ctl.endpoints():
        ctl.output.write_lines([f"Defragmenting {quoted(endpoint)}"])
        channel = ctl.runtime.connect(ctl.global_flag_values, [endpoint])
        await channel.call(
            "/etcdserverpb.Maintenance/Defragment", DefragmentRequest(), CLEANUP_TIMEOUT_SECONDS
        )
        ctl.output.write_lines([f"Defragmented {quoted(endpoint)}"])


async def _check_perf_command(ctl: Invocation) -> None:
    load = _workload_from_load_flag(ctl, _PERF_WORKLOADS)
    clock, key_prefix = ctl.runtime.reactor, ctl.flags["prefix"]
    await _require_empty_prefix(ctl, f"'{ctl.program} del --prefix {key_prefix}'")
    puts = _LoadGenerator(ctl, 256, bytes(1024))
    report, numbers, started_at = make_progress_bar(), count(), clock.seconds()
    interrupted = ctl.runtime.when_interrupted()

    async def put_at_target_rate() -> None:
        rate = load.put_count_or_rate
        while not interrupted.called and (due := next(numbers) / rate) < PERF_DURATION_SECONDS:
            delay_seconds = started_at + due - clock.seconds()
            if delay_seconds > 0:
                await ctl.pause(delay_seconds)
            await puts.put_random_key()
            report(min(due / PERF_DURATION_SECONDS, UNFINISHED_FRACTION_MAX))

    await _run_clients_concurrently(load.client_count, put_at_target_rate)
    report(1.0)
    total = clock.seconds() - started_at
    await _delete_test_keys(ctl, ctl.flags["auto-compact"])
    if interrupted.called:
        raise CommandError("interrupted; the test keys were deleted")
    if ctl.flags["auto-defrag"]:
        await _defragment_endpoints(ctl)
    if not _report_perf_results(ctl, puts, load, total):
        ctl.output.write_lines(["FAIL"])
        raise CommandError("")
    ctl.output.write_lines(["PASS"])


def _report_perf_results(
    ctl: Invocation, puts: _LoadGenerator, load: _Workload, total_seconds: float
) -> bool:
    """Print throughput and latency results, and return whether the check passed."""
    puts.print_failures()
    rate = len(puts.latencies_seconds) / total_seconds
    average = sum(puts.latencies_seconds) / len(puts.latencies_seconds)
    deviation = sqrt(
        sum((latency - average) ** 2 for latency in puts.latencies_seconds) / len(puts.latencies_seconds)
    )
    slowest = max(puts.latencies_seconds)
    throughput_ok, is_fast = (
        rate / load.put_count_or_rate > PASSING_THROUGHPUT_RATIO_MIN,
        slowest <= PASSING_LATENCY_SECONDS_MAX,
    )
    deviation_ok = deviation <= PASSING_STDDEV_SECONDS_MAX
    writes = f"{int(rate) + 1} writes/s"
    ctl.output.write_lines(
        [
            f"PASS: Throughput is {writes}" if throughput_ok else f"FAIL: Throughput too low: {writes}",
            f"{'PASS: Slowest request took' if is_fast else 'Slowest request took too long:'} {slowest:f}s",
            f"{'PASS: Stddev is' if deviation_ok else 'Stddev too high:'} {deviation:f}s",
        ]
    )
    return throughput_ok and is_fast and deviation_ok and not puts.error_counts


async def _check_datascale_command(ctl: Invocation) -> None:
    load = _workload_from_load_flag(ctl, _DATASCALE_WORKLOADS)
    await _require_empty_prefix(ctl, f"{ctl.program} del --prefix {ctl.flags['prefix']}")
    [endpoint, *_] = await ctl.endpoints()
    before = _fetch_resident_bytes(ctl, endpoint, "before")
    puts = _LoadGenerator(ctl, 512, bytes(512))
    ctl.output.write_lines(
        [
            f"Start data scale check for work load [{load.put_count_or_rate} key-value pairs, "
            "1024 bytes per key-value, "
            f"{load.client_count} concurrent clients]."
        ]
    )
    report, numbers = make_progress_bar(), count()

    async def put_remaining_keys() -> None:
        while (number := next(numbers)) < load.put_count_or_rate:
            await puts.put_random_key()
            report(min(number / load.put_count_or_rate, UNFINISHED_FRACTION_MAX))

    await _run_clients_concurrently(load.client_count, put_remaining_keys)
    report(1.0)
    after = _fetch_resident_bytes(ctl, endpoint, "after")
    await _delete_test_keys(ctl, ctl.flags["auto-compact"])
    if ctl.flags["auto-defrag"]:
        await _defragment_endpoints(ctl)
    if puts.error_counts:
        puts.print_failures()
        raise CommandError("")
    used = (after - before) / 1024**2
    ctl.output.write_lines([f"PASS: Approximate system memory used : {used:.2f} MB."])


def _fetch_resident_bytes(ctl: Invocation, endpoint: str, when: str) -> float:
    """Return a member's resident memory from ``/metrics``; no RPC reports it."""
    try:
        lines = http_get(ctl, endpoint, "/metrics").splitlines()
    except OSError as error:
        ctl.output.write_lines([f"fetch error: {error}"])
        lines = []
    for line in lines:
        if line.startswith(f"{RESIDENT_MEMORY_METRIC_NAME} "):
            return float(line.split()[1])
    ctl.output.write_lines([f"FAIL: Could not read {RESIDENT_MEMORY_METRIC_NAME} {when} the put operations."])
    raise CommandError("")


def _workload_flags(name: str, loads: dict[str, _Workload], unit: str) -> tuple[Flag, ...]:
    sizes = ", ".join(f"{size} ({load.put_count_or_rate})" for size, load in loads.items())
    return (
        Flag(
            "auto-compact", SWITCH_TYPE, "false", "Afterwards, discard the history of all keys in the cluster"
        ),
        Flag("auto-defrag", SWITCH_TYPE, "false", "Afterwards, defragment the database of each endpoint"),
        Flag("load", TEXT_TYPE, "s", f"Workload size in {unit}: {sizes}"),
        Flag(
            "prefix", TEXT_TYPE, f"/etcdctl-check-{name}/", "Unused key prefix under which the test keys go"
        ),
    )


COMMANDS = (
    Command("check", "<subcommand>", "List the cluster's warnings, or run load tests and migration checks"),
    cluster_check.CHECK_CLUSTER_COMMAND,
    migration.CHECK_MIGRATION_COMMAND,
    Command(
        "check perf",
        "",
        "Test write throughput and latency for one minute",
        _check_perf_command,
        _workload_flags("perf", _PERF_WORKLOADS, "puts per second"),
        example="check perf --load=m",
    ),
    Command(
        "check datascale",
        "",
        "Measure how much memory a member needs for a number of keys",
        _check_datascale_command,
        _workload_flags("datascale", _DATASCALE_WORKLOADS, "keys"),
        "If several endpoints are given, memory is measured on the first.",
        example="check datascale --load=m",
    ),
)
