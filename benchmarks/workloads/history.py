"""
The CPU time of maintenance on a store that is mostly history, written in no order.

The store is in the page cache before each job of a running member, except the cold compaction.
"""

import random
import shutil
import signal
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.client import messages
from benchmarks.client.messages import FIRST_KEY, PUT, RANGE, RANGE_END, TXN
from benchmarks.harness import page_cache
from benchmarks.harness.processes import (
    BenchError,
    ChildProcesses,
    disk_read_bytes,
    memory_mib,
    run,
    written_bytes,
)
from benchmarks.harness.programs import LARGE_QUOTA, Program, member_configs, membership_flags
from benchmarks.harness.servers import TXN_BYTES_MAX, Server, start
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row
from twistedetcd.pb import rpc_pb2

VERSIONS, VALUE_BYTES = 10, 1024
KEYS_SHARE = 0.3  # of --keys
STEP_SECONDS_MAX = 900


def write_order(keys: int) -> Iterator[list[int]]:
    """Yield the key numbers of each transaction, which must not name a key twice."""
    numbers, generator, step = list(range(keys)), random.Random(keys), TXN_BYTES_MAX // (VALUE_BYTES + 40)
    for _ in range(VERSIONS):
        generator.shuffle(numbers)
        yield from (numbers[first : first + step] for first in range(0, keys, step))


def fill(server: Server, keys: int) -> None:
    """Write all versions of the keys."""
    value, batches = random.randbytes(VALUE_BYTES), write_order(keys)
    while requests := [messages.put_many(numbers, value) for numbers in islice(batches, 200)]:
        list(server.client.call_each(TXN, requests))
    server.settle()


def _wait_until_serving(server: Server, keys: int) -> float:
    """Return the CPU time until the first put, and check that every key has its last version."""
    server.wait_until_ready(PUT, messages.put(b"other"), STEP_SECONDS_MAX, retry_seconds=0.02)
    seconds = server.cpu_seconds()
    request = rpc_pb2.RangeRequest(key=FIRST_KEY, range_end=RANGE_END, limit=1).SerializeToString()
    response = rpc_pb2.RangeResponse.FromString(server.client.call(RANGE, request))
    if response.count != keys or response.kvs[0].version != VERSIONS:
        raise BenchError(f"{server.name} has lost keys or versions")
    return seconds


def store_path(server: Server) -> Path:
    return server.config.data / "member/snap/db"


def run_ctl(server: Server, program: Program, *command: str) -> None:
    run(
        [
            *program.tool("ctl"),
            f"--endpoints={server.url('')}",
            f"--command-timeout={STEP_SECONDS_MAX}s",
            *command,
        ]
    )


def _cost_of(server: Server, program: Program, *command: str, is_cold: bool = False) -> float:
    if is_cold:
        page_cache.evict(store_path(server), server.pid)
    else:
        page_cache.load(store_path(server))
    before = server.settle()
    run_ctl(server, program, *command)
    return server.settle() - before


def _compact(server: Server, program: Program, is_cold: bool) -> list[float]:
    """Return the CPU time, and the megabytes read from the disk, which show whether the store was cached."""
    read_before = disk_read_bytes(server.pid)
    seconds = _cost_of(server, program, "compaction", "--physical", str(server.revision()), is_cold=is_cold)
    return [seconds, (disk_read_bytes(server.pid) - read_before) / 1e6]


def _restore_and_compact(
    children: ChildProcesses, program: Program, snapshot: Path, keys: int
) -> list[float]:
    [config] = member_configs(snapshot.with_name("restored"), 1)
    flags = [*membership_flags(config), "--bump-revision=0"]  # The compaction below needs the history.
    seconds = run([*program.tool("utl"), "snapshot", "restore", str(snapshot), *flags])
    server = Server(children, program, config)
    figures = [seconds + _wait_until_serving(server, keys), *_compact(server, program, is_cold=True)]
    server.stop(signal.SIGKILL)
    shutil.rmtree(config.data)
    return figures


def _measure(parent: Path, keys: int, program: Program) -> list[float]:
    with TemporaryDirectory(dir=parent) as directory, ChildProcesses() as children:
        server = start(children, program.with_flags(LARGE_QUOTA), Path(directory))
        snapshot, cost_of = Path(directory, "snapshot.db"), partial(_cost_of, server, program)
        fill(server, keys)
        server.stop(signal.SIGKILL)
        page_cache.load(store_path(server))
        server.launch()
        figures = [_wait_until_serving(server, keys), memory_mib(server.pid, "RssAnon")]
        figures += [cost_of("endpoint", "hashkv"), cost_of("snapshot", "save", str(snapshot))]
        figures.append(run([*program.tool("utl"), "snapshot", "status", str(snapshot)]))
        figures += _restore_and_compact(children, program.with_flags(LARGE_QUOTA), snapshot, keys)
        written_before = written_bytes(server.pid)
        figures += _compact(server, program, is_cold=False)
        figures += [(written_bytes(server.pid) - written_before) / 1e6, cost_of("endpoint", "hashkv")]
        server.client.close()
        return figures


def group(keys_option: int) -> Group:
    """Return the rows for a value of ``--keys``. Each round fills a new store."""
    keys = int(keys_option * KEYS_SHARE)
    rows = [
        Row("history-restart", f"Restart after a kill, {keys:,} keys in {VERSIONS} versions", "CPU s"),
        Row("history-heap", "Heap after that restart", "MiB"),
        Row("history-hashkv", "`hashkv`", "CPU s"),
        Row("history-snapshot", "`snapshot save`", "CPU s"),
        Row("history-status", "`snapshot status`", "CPU s"),
        Row("history-restore", "`snapshot restore`, and the first start", "CPU s"),
        Row("history-cold", "Compaction of the restored store, cold cache", "CPU s"),
        Row("history-cold-read", "Read from the disk by that compaction", "MB"),
        Row("history-compaction", "Compaction, warm cache", "CPU s"),
        Row("history-read", "Read from the disk by that compaction", "MB"),
        Row("history-written", "Written by that compaction", "MB"),
        Row("history-compacted-hashkv", "`hashkv` after that compaction", "CPU s"),
    ]

    def run_group(session: Session) -> None:
        session.compare(rows, session.programs, partial(_measure, session.directory, keys))

    return Group("history", rows, run_group)
