"""A member on a system such as macOS, simulated by removing Linux-only names from the standard library."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, READY_SECONDS_MAX

PROGRAM = """
import fcntl, os, select, socket, sys

for module, names in {
    fcntl: "F_OFD_GETLK F_OFD_SETLK F_OFD_SETLKW F_SETPIPE_SZ",
    os: "fdatasync sched_yield posix_fadvise posix_fallocate memfd_create copy_file_range eventfd O_DIRECT "
    "O_TMPFILE sched_getaffinity sched_setaffinity pidfd_open splice",
    select: "epoll",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK TCP_DEFER_ACCEPT SOCK_CLOEXEC SOCK_NONBLOCK "
    "AF_NETLINK SO_BINDTODEVICE",
}.items():
    for name in names.split():
        if hasattr(module, name):
            delattr(module, name)
os.process_cpu_count = os.cpu_count  # as the module defines it without sched_getaffinity

from twisted.internet import selectreactor
selectreactor.install()

from twisted.internet.defer import Deferred
from twisted.internet.task import react
from twistedetcd.config import parse
from twistedetcd.service import EtcdService

async def main(reactor):
    urls = [f"--{name}-client-urls=http://127.0.0.1:0" for name in ("listen", "advertise")]
    for value in (b"1", b"2"):
        etcd = EtcdService(parse(["--data-dir=data", "--peer-transport=none", *urls], {}, open))
        etcd.startService()
        await etcd.ready
        found = await etcd.client.get(b"a")
        print(None if found is None else found.value)
        await etcd.client.put(b"a", value)
        await etcd.stopService()

react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
"""


class PortabilityTests(SynchronousTestCase):
    def test_member_runs_and_keeps_its_data_without_linux_only_apis(self) -> None:
        home = Path(self.mktemp())
        home.mkdir()
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM],
            cwd=home,
            env=ENVIRONMENT,
            capture_output=True,
            text=True,
            timeout=READY_SECONDS_MAX,
        )
        self.assertEqual(("None\nb'1'\n", 0), (done.stdout, done.returncode), done.stderr)
