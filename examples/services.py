"""
Service discovery: register servers under a name, in the format of etcd's gRPC resolver.

Start a member with ``make run``, then run:

    python examples/services.py serve NAME HOST:PORT [ENDPOINT ...]
    python examples/services.py watch NAME [ENDPOINT ...]

A server stays registered while it runs.  If it is killed, its entry expires within a few seconds.
"""

import json
import sys
from contextlib import suppress
from typing import Any

from twisted.internet.task import react

from twistedetcd import connect, prefix
from twistedetcd.errors import ClientClosedError

ENDPOINTS = ["127.0.0.1:2379"]


async def serve(reactor: Any, name: str, address: str, *endpoints: str) -> None:
    """Keep an address registered until the process exits.  A real program would also serve on it."""
    client = connect(endpoints or ENDPOINTS)
    reactor.addSystemEventTrigger("before", "shutdown", client.close)
    server = json.dumps({"Op": 0, "Addr": address, "Metadata": None})
    with suppress(ClientClosedError):
        while True:
            async with await client.lease(ttl_seconds=5) as lease:
                await client.put(f"{name}/{address}".encode(), server.encode(), lease.id)
                print(f"{address} serves {name}", flush=True)
                await lease.ended  # the lease expired during a long outage, so register again


async def watch(reactor: Any, name: str, *endpoints: str) -> None:
    """Print a service's registered addresses whenever they change."""
    client = connect(endpoints or ENDPOINTS)
    servers = client.mirror(*prefix(name.encode() + b"/"))
    async for _ in servers:
        addresses = [json.loads(record.value)["Addr"] for record in servers.records.values()]
        print(f"{name}: {', '.join(sorted(addresses)) or 'nobody'}", flush=True)


async def main(reactor: Any, doing: str, *words: str) -> None:
    """Run the ``serve`` or ``watch`` subcommand."""
    subcommands: dict[str, Any] = {"serve": serve, "watch": watch}
    await subcommands[doing](reactor, *words)


if __name__ == "__main__":
    react(main, sys.argv[1:])
