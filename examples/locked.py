"""
Run a command while holding a distributed lock.

Start a member with ``make run``, or set ``ETCDCTL_ENDPOINTS`` to use another cluster.  Then run:

    python examples/locked.py NAME COMMAND [ARGUMENT ...]

Other processes that use the same lock name wait, including ``etcdctl lock``.  The command is terminated if
the lock is lost, because another process may then hold it.  The exit status is the command's, 128 plus the
signal that killed it, or 1 if the lock was lost.
"""

import os
import signal
import subprocess
import sys
from threading import Thread

from twistedetcd import errors, sync


def main(name: str, *words: str) -> int:
    """Acquire the lock, run the command, and return its exit status."""
    endpoints = os.environ.get("ETCDCTL_ENDPOINTS", "127.0.0.1:2379")
    with sync.connect(endpoints) as client, client.lock(name, ttl_seconds=10) as held:
        command = subprocess.Popen(words)

        def stop_if_lost() -> None:
            held.lease.wait_ended()
            command.terminate()

        try:
            Thread(target=stop_if_lost, daemon=True).start()
            status = command.wait()
        finally:  # the command must have exited before the lock is released
            command.terminate()
            command.wait()
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, frame: sys.exit(128 + number))
    try:
        sys.exit(main(*sys.argv[1:]))
    except (errors.EtcdError, OSError) as error:
        sys.exit(str(error))
