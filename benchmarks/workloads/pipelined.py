"""Puts and gets with 500 in flight on one connection, which need no Go, and the backend comparison."""

import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial

from benchmarks.client import messages
from benchmarks.client.watchers import idle_watches
from benchmarks.harness.processes import BenchError
from benchmarks.harness.programs import Program
from benchmarks.harness.servers import Server
from benchmarks.harness.session import Group, Session
from benchmarks.results import BACKENDS, Row
from twistedetcd.config.plugins import installed_plugins
from twistedetcd.interfaces import IBackendFactory

IN_FLIGHT, BATCH = 500, 10_000
PUTS = Row("put-pipelined", "Put, 500 in flight on one connection", "requests/s")
GETS = Row("get-pipelined", "Get, 500 in flight on one connection", "requests/s")
BACKEND_SIZE = Row("backend-size", "Size", "MiB")
BACKEND_RESTART = Row("backend-restart", "Restart", "ms")
BACKEND_PUTS = Row("backend-put", "Put", "requests/s")
BACKEND_GETS = Row("backend-get", "Get", "requests/s")


def _rate(session: Session, writes: bool, server: Server, seconds: float) -> list[float]:
    path, make = (messages.PUT, messages.put) if writes else (messages.RANGE, messages.range_one)
    count = session.options.requests or BATCH
    requests = [make(messages.key(number % session.options.keys)) for number in range(count)]
    revision, total, elapsed = server.revision(), 0, 0.0
    while not total or (elapsed < seconds and not session.options.requests):
        exchange = server.client.call_each(path, requests, IN_FLIGHT)
        started = time.perf_counter()
        responses = list(exchange)
        total, elapsed = total + count, elapsed + time.perf_counter() - started
        if not writes and not all(messages.VALUE in response for response in responses):
            raise BenchError("a get did not return the stored value")
    if (added := server.revision() - revision) != total * writes:
        raise BenchError(f"the revision grew by {added}, not {total * writes}")
    server.settle()
    return [total / elapsed]


def _compare_rates(session: Session, servers: Sequence[Server], gets: Row, puts: Row) -> None:
    with ExitStack() as stack:
        for server in servers:
            stack.enter_context(closing(idle_watches(server.port, session.options.idle_watches)))
        session.compare_timed([gets], servers, partial(_rate, session, False))
        session.compare_timed([puts], servers, partial(_rate, session, True))


def _run(session: Session) -> None:
    with session.servers() as servers:
        for server in servers:
            server.load(session.options.keys)
        _compare_rates(session, servers, GETS, PUTS)


def _with_backend(ours: Program, name: str) -> Program:
    return replace(ours, name=name, argv=lambda config: [*ours.argv(config), f"--backend={name}"])


def _size(server: Server) -> list[float]:
    """Return the disk space allocated to the database; LMDB's file is sparse."""
    files = server.config.data.glob("member/snap/**/*")
    return [sum(file.stat().st_blocks for file in files if file.is_file()) * 512 / 2**20]


def _run_backends(session: Session) -> None:
    programs = []
    for name in sorted(installed_plugins(IBackendFactory)):
        program = _with_backend(session.programs[0], name)
        try:
            with session.servers([program]):
                programs.append(program)
        except BenchError as error:  # a backend's optional dependency may be missing
            session.log(f"Skipped: {error}")
    with session.servers([session.programs[1], *programs]) as servers:
        for server in servers:
            server.load(session.options.keys)
        session.compare([BACKEND_RESTART], servers, lambda server: [1000 * server.restart()])
        session.compare([BACKEND_SIZE], servers, _size, rounds=1)
        _compare_rates(session, servers, BACKEND_GETS, BACKEND_PUTS)


GROUP = Group("pipelined", [GETS, PUTS], _run)
BACKEND_GROUP = Group(BACKENDS, [BACKEND_RESTART, BACKEND_SIZE, BACKEND_GETS, BACKEND_PUTS], _run_backends)
