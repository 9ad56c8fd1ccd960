"""Compare this package's clients with other Python etcd clients, against a twistedetcd member."""

import json
import subprocess
import sys
import venv
from functools import partial
from types import ModuleType
from typing import NamedTuple

from benchmarks.harness.session import Group, Session
from benchmarks.results import CLIENTS, Row
from benchmarks.workloads import client_cpu_driver, client_driver
from twistedetcd import sync, txn

THIRD_PARTY_CLIENTS = {"aetcd": ["aetcd == 1.0.0"], "etcd3": ["etcd3 == 0.12.0", "protobuf < 3.21"]}
"""The pip requirements of each third-party client, installed in separate virtual environments."""
RATE_ROWS = [
    Row(f"python-{call}-{count}", f"{call.title()}, {count} in flight", "calls/s")
    for call in ("get", "put")
    for count in client_driver.CONCURRENCY_LEVELS
]
CPU_ROWS = [
    Row("python-cpu-get", "Get, 500 in flight", "CPU µs"),
    Row("python-cpu-put", "Put, 500 in flight", "CPU µs"),
    Row("python-cpu-lock", "Taking and releasing a free lock", "CPU µs"),
    Row("python-cpu-mirror", "Loading a mirror and iterating, per key", "CPU µs"),
    Row("python-cpu-change", "A put, and reading it from the mirror", "CPU µs"),
]
ASYNCIO_CLIENTS = ("aio", "aetcd")
MIRROR_KEYS, QUICK_MIRROR_KEYS = 100_000, 1000
KEYS_PER_TXN = 100


class Library(NamedTuple):
    name: str
    python: str = sys.executable


def _fill_mirrored_range(address: str, key_count: int) -> None:
    with sync.connect(address) as client:
        for first in range(0, key_count, KEYS_PER_TXN):
            keys = map(client_cpu_driver.mirror_key, range(first, first + KEYS_PER_TXN))
            client.txn([], [txn.put(key, client_cpu_driver.MIRROR_VALUE) for key in keys])


def _run(session: Session) -> None:
    libraries = [Library(name) for name in ("twistedetcd", "in process", "aio", "sync")]
    for name, requirements in THIRD_PARTY_CLIENTS.items():
        venv.create(session.directory / name, with_pip=True)
        python = str(session.directory / name / "bin" / "python")
        install = [python, "-m", "pip", "--quiet", "install", *requirements]
        done = subprocess.run(install, capture_output=True, text=True, check=False)
        if done.returncode:
            session.log(f"Skipped: {name} cannot be installed: {done.stderr.strip()[-200:]}")
        else:
            libraries.append(Library(name, python))
    with session.servers(session.programs[:1]) as [server]:

        def measure(driver: ModuleType, library: Library) -> list[float]:
            address = (
                session.directory / "member" if library.name == "in process" else f"127.0.0.1:{server.port}"
            )
            command = [
                library.python,
                "-P",
                driver.__file__,
                library.name,
                address,
                session.options.seconds,
            ]
            return list(json.loads(subprocess.check_output(list(map(str, command)))))

        session.compare(RATE_ROWS, libraries, partial(measure, client_driver))
        if session.wants(*CPU_ROWS):
            key_count = QUICK_MIRROR_KEYS if session.options.quick else MIRROR_KEYS
            _fill_mirrored_range(f"127.0.0.1:{server.port}", key_count)
            asyncio_libraries = [library for library in libraries if library.name in ASYNCIO_CLIENTS]
            session.compare(CPU_ROWS, asyncio_libraries, partial(measure, client_cpu_driver))


GROUP = Group(CLIENTS, [*RATE_ROWS, *CPU_ROWS], _run)
