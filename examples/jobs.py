"""
A job queue with any number of workers, of which only the elected leader processes jobs.

Start a member with ``make run``, then start each worker:

    python examples/jobs.py WORKER [ENDPOINT ...]

Submit a job with ``etcdctl put jobs/1 'some words'``.  If you stop the leader, the next worker takes over.
"""

import sys
from typing import Any

from twisted.internet.task import react

from twistedetcd import connect, prefix, txn
from twistedetcd.pb.kv_pb2 import Event


async def main(reactor: Any, worker: str, *endpoints: str) -> None:
    """Wait to be elected leader, then process existing and newly submitted jobs."""
    client = connect(endpoints or ["127.0.0.1:2379"])
    reactor.addSystemEventTrigger("before", "shutdown", client.close)  # resigns, for immediate failover
    async with client.election(b"jobs-leader", ttl_seconds=5).campaign(worker.encode()) as leading:
        print(f"{worker} leads", flush=True)
        jobs = client.mirror(*prefix(b"jobs/"))
        leading.lease.ended.addCallback(lambda _: jobs.cancel())
        async for event in jobs:
            if event.type != Event.PUT:
                continue
            name, done = event.kv.key, event.kv.value.upper()
            # Commit atomically, and only while still leader, so that no job is lost or completed twice.
            await client.txn(
                [leading.guard], [txn.delete(name), txn.put(b"done/" + name.removeprefix(b"jobs/"), done)]
            )
            print(f"{worker} did {name.decode(errors='replace')}", flush=True)


if __name__ == "__main__":
    react(main, sys.argv[1:] or ["worker"])
