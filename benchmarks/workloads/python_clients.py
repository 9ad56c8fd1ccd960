"""Compare this package's clients with other Python etcd clients, against a twistedetcd member."""

from __future__ import annotations

import json
import subprocess
import sys
import venv
from typing import NamedTuple

from benchmarks.harness.session import Group, Session
from benchmarks.results import CLIENTS, Row
from benchmarks.workloads import client_driver

THIRD_PARTY_CLIENTS = {"aetcd": ["aetcd == 1.0.0"], "etcd3": ["etcd3 == 0.12.0", "protobuf < 3.21"]}
"""The pip requirements of each third-party client, installed in separate virtual environments."""
ROWS = [
    Row(f"python-{call}-{count}", f"{call.title()}, {count} in flight", "calls/s")
    for call in ("get", "put")
    for count in client_driver.CONCURRENCY_LEVELS
]


class Library(NamedTuple):
    name: str
    python: str = sys.executable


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

        def measure(library: Library) -> list[float]:
            address = (
                session.directory / "member" if library.name == "in process" else f"127.0.0.1:{server.port}"
            )
            command = [
                library.python,
                "-P",
                client_driver.__file__,
                library.name,
                address,
                session.options.seconds,
            ]
            return list(json.loads(subprocess.check_output(list(map(str, command)))))

        session.compare(ROWS, libraries, measure)


GROUP = Group(CLIENTS, ROWS, _run)
