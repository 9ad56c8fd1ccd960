"""The time without writes after the leader of three members is killed."""

import signal
import time
from contextlib import closing
from itertools import cycle

from benchmarks.client import messages
from benchmarks.client.blocking import Client
from benchmarks.harness.processes import BenchError
from benchmarks.harness.servers import READY_SECONDS_MAX, SERVER_ERRORS, Server, find_leader
from benchmarks.harness.session import Group, Session
from benchmarks.results import Row

ATTEMPT_SECONDS_MAX, PAUSE_SECONDS = 0.05, 0.005
FAILOVER = Row("failover", "First put after killing the leader", "ms")


def _fail_over(server: Server) -> list[float]:
    leader = find_leader(server)
    started = time.perf_counter()
    leader.stop(signal.SIGKILL)
    for member in cycle((leader, *leader.peers)):
        try:
            with closing(Client(member.port, ATTEMPT_SECONDS_MAX)) as client:
                client.call(messages.PUT, messages.put(b"key"))
            break
        except SERVER_ERRORS as error:
            if time.perf_counter() > started + READY_SECONDS_MAX:
                raise BenchError(f"no put succeeded after the leader was killed: {error}") from error
            time.sleep(PAUSE_SECONDS)
    milliseconds = 1000 * (time.perf_counter() - started)
    leader.launch()
    leader.wait_until_ready()  # its linearizable read waits until the member has caught up
    return [milliseconds]


def _run(session: Session) -> None:
    with session.servers(cluster=True) as servers:
        session.compare([FAILOVER], servers, _fail_over, session.options.kills)


GROUP = Group("cluster", [FAILOVER], _run)
