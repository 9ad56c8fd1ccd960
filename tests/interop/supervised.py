"""Runs ``twistedetcd run`` as a process, with free ports and a directory of its own."""

import contextlib
import os
import resource
import signal
import subprocess
import sys
from pathlib import Path

from tests.interop.servers import ENVIRONMENT, READY_SECONDS_MAX, free_ports, script, wait_until
from twistedetcd import errors, sync
from twistedetcd.cli.ctl.job import running_processes

FULL_DISK_FILE_BYTES = 1_000_000
ANY_URL = "http://127.0.0.1:0"
WITH_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execvp(sys.argv[1], sys.argv[1:])
"""
"""Makes stdin the controlling terminal of a new session, and executes its arguments."""


class Run:
    """
    A member and its command, in a session of their own.

    Attributes:
        home: The working directory, which has the data directory ``app.etcd``.
        log: The output of both processes.
        terminal: The descriptor for typing, if `start` was asked for a terminal.
    """

    def __init__(self, case):
        self.case = case
        self.home = Path(case.mktemp()).absolute()
        self.home.mkdir()
        self.log = self.home / "log"
        client_port, peer_port = free_ports(2)
        self.endpoint, self.peer_url = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
        self.flags = {
            "data-dir": "app.etcd",
            "listen-client-urls": self.endpoint,
            "advertise-client-urls": self.endpoint,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": f"default={self.peer_url}",
        }
        self.environment = {**ENVIRONMENT, "HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.home)}

    def tool_command(self):
        return [script("twistedetcd"), "run", *(f"--{name}={value}" for name, value in self.flags.items())]

    def start(self, *command, has_terminal=False, prefix=()):
        """Start ``run``.  ``prefix`` is a program that executes it."""
        stdin = subprocess.DEVNULL
        if has_terminal:
            self.terminal, stdin = os.openpty()
            self.case.addCleanup(os.close, self.terminal)
            self.case.addCleanup(os.close, stdin)
            prefix = [sys.executable, "-c", WITH_TERMINAL, *prefix]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [*prefix, *self.tool_command(), "--", *command],
                cwd=self.home,
                env=self.environment,
                stdin=stdin,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.case.addCleanup(self.process.wait)
        self.case.addCleanup(kill_session, self.process.pid)
        return self

    def wait_for(self, condition, description):
        wait_until(condition, description, self.log, seconds_max=2 * READY_SECONDS_MAX, poll_seconds=0.05)

    def exit_status(self):
        self.wait_for(lambda: self.process.poll() is not None, "the exit")
        return self.process.returncode

    def connect(self):
        return self.case.enterContext(sync.connect(self.endpoint))

    def fill_disk(self):
        """Make the member fail."""
        if not hasattr(resource, "prlimit"):
            self.case.skipTest("needs Linux's prlimit")
        resource.prlimit(self.process.pid, resource.RLIMIT_FSIZE, (FULL_DISK_FILE_BYTES,) * 2)
        self.case.assertRaises(errors.EtcdError, self.connect().put, "large", bytes(FULL_DISK_FILE_BYTES))

    def stored_keys(self, prefix):
        """Return the keys that the stopped member has left."""
        urls = dict.fromkeys(("listen_client_urls", "advertise_client_urls", "listen_peer_urls"), ANY_URL)
        with sync.serve(data_dir=self.home / "app.etcd", **urls) as member:
            return [record.key for record in member.client.range(prefix, prefix + "~").kvs]


def session_pids(session):
    """Return the running processes of a session.  The command has its own group, but not its own session."""
    pids = []
    for process in running_processes():
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(process.pid) == session:
                pids.append(process.pid)
    return pids


def kill_session(session):
    for pid in session_pids(session):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
