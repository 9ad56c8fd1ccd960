"""
The CPU time that the server and the tools need to start.

Importing Python modules takes most of twistedetcd's start, while etcd's first put waits for a random election
delay of up to a second.
"""

from functools import partial
from statistics import median

from benchmarks.client import messages
from benchmarks.harness.processes import run
from benchmarks.harness.programs import Program
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row

RUNS_PER_TOOL = 5
ROWS = (
    Row("start-server", "An empty member, until its first put", "CPU ms"),
    Row("start-ctl", "`twistedetcdctl get`", "CPU ms"),
    Row("start-utl", "`twistedetcdutl snapshot status` of an empty store", "CPU ms"),
)


def _measure(session: Session, program: Program) -> list[float]:
    with session.servers([program]) as [server]:
        server.client.call(messages.PUT, messages.put(b"other"))
        seconds = [server.cpu_seconds()]
        ctl = [*program.tool("ctl"), f"--endpoints={server.url('')}"]
        snapshot = str(server.config.data.with_suffix(".db"))
        run([*ctl, "snapshot", "save", snapshot])
        for command in ([*ctl, "get", "other"], [*program.tool("utl"), "snapshot", "status", snapshot]):
            seconds.append(median(run(command) for _ in range(RUNS_PER_TOOL)))
        return [1000 * one for one in seconds]


def _run(session: Session) -> None:
    session.compare(ROWS, session.programs, partial(_measure, session))


GROUP = Group("starting", ROWS, _run)
