"""
Run a command while holding a distributed lock.

Start a member with ``make run``, or set ``ETCDCTL_ENDPOINTS`` to use another cluster.  Then run:

    python examples/locked.py NAME COMMAND [ARGUMENT ...]

Other processes that use the same lock name wait, including ``etcdctl lock``.  The command is terminated if
the lock is lost, because another process may then hold it.
"""

from __future__ import annotations

import os
import sys
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import react
from twisted.python.failure import Failure

from twistedetcd.client.channel import connect
from twistedetcd.client.client import EtcdClient


class Command(ProcessProtocol):
    """A child process that inherits this process's stdin, stdout and stderr."""

    def __init__(self, reactor: Any, words: tuple[str, ...]) -> None:
        self.ended: Deferred[int] = Deferred()
        program = ["env", *words]
        reactor.spawnProcess(self, "/usr/bin/env", program, None, childFDs={0: 0, 1: 1, 2: 2})

    def processEnded(self, reason: Failure) -> None:
        self.ended.callback(getattr(reason.value, "exitCode", None) or 0)

    def stop(self, _: object = None) -> Deferred[int]:
        """Send SIGTERM to the child process, and return a Deferred that fires when it exits."""
        if not self.ended.called:
            self.transport.signalProcess("TERM")
        return self.ended


async def main(reactor: Any, name: str, *words: str) -> None:
    """Acquire the lock, run the command, and exit with the command's status."""
    endpoints = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379")
    client = EtcdClient(connect(reactor, endpoints), reactor)
    reactor.addSystemEventTrigger("before", "shutdown", client.close)
    async with client.lock(name.encode(), ttl_seconds=10) as lock:
        command = Command(reactor, words)
        reactor.addSystemEventTrigger("before", "shutdown", command.stop)
        lock.lease.ended.addCallback(command.stop)
        status = await command.ended
    raise SystemExit(status)


if __name__ == "__main__":
    react(main, sys.argv[1:])
