"""
Runs ``fastapi_app.py`` in four uvicorn workers, with one member in their supervisor.

    python examples/uvicorn_supervisor.py
    curl -X POST http://127.0.0.1:8000/visits

For three hosts, set ``MEMBER_PEERS=a:2380,b:2380,c:2380`` on each, and ``MEMBER_ADDRESS`` to its own entry.
See "Several worker processes" in ``docs/asyncio.md``.
"""

import os
import signal
from threading import Thread

import uvicorn

from twistedetcd import errors, sync


def stop_server_on_failure(member: sync.Member) -> None:
    try:
        member.wait_stopped()
    except errors.MemberError:  # the end of the `with` block raises it again, so the exit status is 1
        os.kill(os.getpid(), signal.SIGINT)


if __name__ == "__main__":  # each worker imports this file too
    address, peers = os.environ.get("MEMBER_ADDRESS"), os.environ.get("MEMBER_PEERS")
    with sync.serve(data_dir="app.etcd", address=address, peers=peers) as member:
        os.environ["ETCDCTL_ENDPOINTS"] = member.url  # for the workers
        Thread(target=stop_server_on_failure, args=[member], daemon=True).start()
        # Without the timeout, a request that waits for a failed member would keep the server from ending.
        uvicorn.run("fastapi_app:app", port=8000, workers=4, timeout_graceful_shutdown=30)
