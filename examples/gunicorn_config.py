"""
Runs ``flask_app.py`` in four gunicorn workers, with one member in their supervisor, gunicorn's master.

    gunicorn --config examples/gunicorn_config.py --pythonpath examples flask_app:app
    curl -X POST http://127.0.0.1:8000/visits

For three hosts, set ``MEMBER_PEERS=a:2380,b:2380,c:2380`` on each, and ``MEMBER_ADDRESS`` to its own entry.
See "Several worker processes" in ``docs/asyncio.md``.

``--user`` applies only to the workers.  To keep the member from running as root, start gunicorn as that user.
After SIGUSR2, the new master waits for the data directory until you stop the old master.
"""

import os
import signal
from contextlib import ExitStack
from threading import Thread

from twistedetcd import errors, sync

workers = 4


def nworkers_changed(server, new_value, old_value):
    """Start the member.  Unlike ``on_starting``, this hook runs before ``--preload`` imports the app."""
    if old_value is None:  # only in the first call
        address, peers = os.environ.get("MEMBER_ADDRESS"), os.environ.get("MEMBER_PEERS")
        serving = sync.serve(data_dir="app.etcd", address=address, peers=peers)
        server.exit_stack = ExitStack()  # not a global, because a reload runs this file again
        server.member = server.exit_stack.enter_context(serving)
        os.environ["ETCDCTL_ENDPOINTS"] = server.member.url  # for the workers


def when_ready(server):
    Thread(target=stop_server_on_failure, args=[server.member], daemon=True).start()


def stop_server_on_failure(member):
    try:
        member.wait_stopped()
    except errors.MemberError:  # `on_exit` raises it again, so the exit status is 1
        os.kill(os.getpid(), signal.SIGTERM)


def on_exit(server):
    """Stop the member, now that the workers have ended."""
    server.exit_stack.close()
