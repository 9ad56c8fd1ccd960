"""``python -m benchmarks.backup``: measure archiving, a large restore, a rehearsal, or encryption."""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import randbytes
from statistics import median, quantiles
from tempfile import TemporaryDirectory

from benchmarks.client.messages import PUT, key
from benchmarks.harness.processes import BenchError, ChildProcesses, memory_mib, parse_stat
from benchmarks.harness.programs import Program, our_program
from benchmarks.harness.servers import Server, start
from twistedetcd.backup.names import SegmentFile
from twistedetcd.pb.rpc_pb2 import PutRequest

BATCH = 50_000
ROUNDS = 15
SNAPSHOT_KEYS, SNAPSHOT_VALUE_BYTES = 800_000, 1200
ENTRIES = 1_000_000
REHEARSAL_FILES, REHEARSAL_ROUNDS = 100_000, 5
ENCRYPTION_ROUNDS = 3
MEASURES = ("elapsed time", "CPU time of all threads", "CPU time of the reactor thread")
_BIN = Path(sys.executable).parent


def put_batch(server: Server, first: int = 0, value_bytes: int = 256) -> tuple[float, float, float]:
    """Put `BATCH` keys with values that compress to half; return the seconds of `MEASURES`."""
    requests = [
        PutRequest(key=key(number), value=randbytes(value_bytes // 2).hex().encode()).SerializeToString()
        for number in range(first, first + BATCH)
    ]
    stat = Path(f"/proc/{server.pid}/task/{server.pid}/stat")
    cpu, reactor = server.cpu_seconds(), parse_stat(stat.read_text())
    responses = server.client.call_each(PUT, requests, 500)
    started = time.perf_counter()
    list(responses)
    return time.perf_counter() - started, server.settle() - cpu, parse_stat(stat.read_text()) - reactor


def _backing_up_program(home: Path, *flags: str) -> Program:
    return our_program(shlex.join([str(_BIN / "twistedetcd"), f"--backup-to={home / 'backups'}", *flags]))


def start_with_backups(children: ChildProcesses, home: Path, *flags: str) -> Server:
    """Start a member that backs up to ``home``, and wait for its first snapshot."""
    server, deadline = start(children, _backing_up_program(home, *flags), home), time.monotonic() + 600
    while not any(home.glob("backups/**/*.sha256")):
        if time.monotonic() > deadline:
            raise BenchError("The member took no snapshot.")
        time.sleep(0.2)
    return server


def archive(children: ChildProcesses, home: Path) -> None:
    """Alternate between members without and with backups, and print the medians."""
    plain, archiving = start(children, our_program(""), home / "plain"), start_with_backups(children, home)
    rounds = [(put_batch(plain), put_batch(archiving)) for _ in range(ROUNDS)]
    for at, name in enumerate(MEASURES):
        base = median(off[at] for off, _ in rounds) / BATCH * 1e6
        extra = sorted(on[at] / off[at] - 1 for off, on in rounds)
        print(f"{name}: {base:.1f} µs per put, {median(extra):+.1%} ({extra[0]:+.0%} to {extra[-1]:+.0%})")


def restore(children: ChildProcesses, home: Path) -> None:
    """Back up a large store and `ENTRIES` further puts, then time their restore."""
    server = start(children, our_program(""), home)
    for first in range(0, SNAPSHOT_KEYS, BATCH):
        put_batch(server, first, SNAPSHOT_VALUE_BYTES)
    server.stop()
    server = start_with_backups(children, home)
    for first in range(0, ENTRIES, BATCH):
        put_batch(server, first)
    revision = server.revision()
    server.stop()
    [snapshot] = home.glob("backups/**/*.db")
    command = [_BIN / "twistedetcdutl", "backup", "restore", home / "backups", "--data-dir", home / "new"]
    before = os.times()
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    after = os.times()
    if f"restored revision {revision} " not in done.stdout + done.stderr:
        raise BenchError(done.stdout + done.stderr)
    cpu = after.children_user + after.children_system - before.children_user - before.children_system
    size, seconds = snapshot.stat().st_size / 1e9, after.elapsed - before.elapsed
    print(f"{size:.2f} GB and {ENTRIES:,} entries: {seconds:.0f} s, {cpu:.0f} s of CPU")


def _put_latencies_ms(server: Server, continues: Callable[[], bool]) -> list[float]:
    request, latencies = PutRequest(key=key(0), value=bytes(256)).SerializeToString(), []
    while continues():
        for _ in range(20):
            started = time.perf_counter()
            server.client.call(PUT, request)
            latencies.append(1000 * (time.perf_counter() - started))
    return latencies


def _measure_rehearsal(server: Server) -> float:
    """Print the latency during a member's first rehearsal and as long afterwards; return the p99 ratio."""

    def is_listing() -> bool:
        for thread in Path(f"/proc/{server.pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
                if (thread / "children").read_text():
                    return True
        return False

    deadline = time.monotonic() + 60
    _put_latencies_ms(server, lambda: not is_listing() and time.monotonic() < deadline)
    started = time.monotonic()
    if not (during := _put_latencies_ms(server, is_listing)):
        raise BenchError("The member started no child process for its rehearsal.")
    seconds = time.monotonic() - started
    after = _put_latencies_ms(server, lambda: time.monotonic() < started + 2 * seconds and not is_listing())
    during_p99, after_p99 = quantiles(during, n=100)[-1], quantiles(after, n=100)[-1]
    print(
        f"during {seconds:.1f} s of rehearsal: p50 {median(during):.2f} ms, p99 {during_p99:.2f} ms; "
        f"afterwards: p50 {median(after):.2f} ms, p99 {after_p99:.2f} ms"
    )
    return during_p99 / after_p99


def rehearsal(children: ChildProcesses, home: Path) -> None:
    """Time sequential puts while a member lists a directory with `REHEARSAL_FILES` other segments."""
    start_with_backups(children, home).stop()
    for number in range(REHEARSAL_FILES):
        previous, member = divmod(number, 3)
        index, span = previous + 1, (5000 * previous, 5000 * previous + 5000)
        file = SegmentFile(index, index, index, 1, span, "", f"{previous:016x}", f"{index:016x}")
        directory = home / f"backups/f/{member:x}/{member:016x}"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / file.name).touch()
    os.sync()
    ratios = []
    for _ in range(REHEARSAL_ROUNDS):
        server = start(children, _backing_up_program(home, "--restore-if-empty"), home)
        ratios.append(_measure_rehearsal(server))
        server.stop()
    print(f"p99 during / afterwards: {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def _time_command(*command: object, member: Server | None = None) -> tuple[float, float]:
    """Return a command's seconds, and the peak MiB of it or of a member, without mapped files."""
    os.sync()
    started, peak_mib = time.perf_counter(), 0.0
    with subprocess.Popen(
        list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:
        while process.poll() is None:
            with suppress(IndexError):  # A process that is exiting has no such field.
                peak_mib = max(peak_mib, memory_mib((member or process).pid, "RssAnon"))
            time.sleep(0.01)
        if process.returncode:
            raise BenchError(process.communicate()[0].decode())
    return time.perf_counter() - started, peak_mib


def back_up_and_restore(children: ChildProcesses, home: Path, *key_files: Path) -> dict[str, float]:
    """Back up the store in ``home`` and restore it; return the figures by their titles."""
    server = start_with_backups(children, home, *(f"--backup-key-file={one}" for one in key_files))
    server.settle()
    backup_now = [str(_BIN / "twistedetcdctl"), "backup", "now", f"--endpoints={server.url('')}"]
    figures: dict[str, float] = {}
    figures["backup, s"], figures["backup, MiB"] = _time_command(*backup_now, member=server)
    with subprocess.Popen(backup_now, stdout=subprocess.DEVNULL) as process:
        latencies = _put_latencies_ms(server, lambda: process.poll() is None)
    if process.returncode:
        raise BenchError("The backup beside the puts failed.")
    figures["p99 of puts during a backup, ms"] = quantiles(latencies, n=100)[-1]
    server.stop()
    figures["snapshot, MB"] = max(home.glob("backups/**/*.db")).stat().st_size / 1e6
    flags = [f"--data-dir={home / 'new'}", *(f"--key-file={one}" for one in key_files)]
    figures["restore, s"], figures["restore, MiB"] = _time_command(
        _BIN / "twistedetcdutl", "backup", "restore", home / "backups", *flags
    )
    for name in ("backups", "new"):
        shutil.rmtree(home / name)
    return figures


def prepare_encryption(children: ChildProcesses, home: Path, keys: int) -> Path:
    """Fill a store for `back_up_and_restore`, and return a new key file."""
    subprocess.run(["age-keygen", "-o", key_file := home / "keys.txt"], capture_output=True, check=True)
    server = start(children, our_program(""), home)
    server.load(keys, randbytes(SNAPSHOT_VALUE_BYTES))
    server.displace_log(BATCH)
    server.stop()
    return key_file


def encryption(children: ChildProcesses, home: Path, keys: int) -> None:
    """Alternate between plain and encrypted backups of one store, and print the medians."""
    key_file = prepare_encryption(children, home, keys)
    rounds = [
        (back_up_and_restore(children, home), back_up_and_restore(children, home, key_file))
        for _ in range(ENCRYPTION_ROUNDS)
    ]
    for name in rounds[0][0]:
        off, on = (median(one[name] for one in runs) for runs in zip(*rounds, strict=True))
        print(f"{name}: {off:.1f} plain, {on:.1f} encrypted ({on / off:.2f} times, {on - off:+.1f})")


def main() -> None:
    """Run the selected benchmark in a temporary directory."""
    benchmarks: dict[str, Callable[[ChildProcesses, Path], None]] = {
        "archive": archive,
        "restore": restore,
        "rehearsal": rehearsal,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("benchmark", choices=[*benchmarks, "encryption"])
    parser.add_argument("--keys", type=int, default=SNAPSHOT_KEYS, help="for encryption; the default is 1 GB")
    arguments = parser.parse_args()
    benchmarks["encryption"] = partial(encryption, keys=arguments.keys)
    with TemporaryDirectory() as directory, ChildProcesses() as children:
        benchmarks[arguments.benchmark](children, Path(directory))


if __name__ == "__main__":
    main()
