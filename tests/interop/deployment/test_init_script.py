"""With the manual's settings, an init script like that of Debian's etcd package controls a member."""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.deployment.test_service_managers import FLAGS
from tests.interop.procedures import DOCS, section
from tests.interop.servers import ENVIRONMENT, our_server, script, wait_until

LIBRARY = "/lib/init/init-d-script"
INIT_SCRIPT = """
# The library reads /etc/default/$NAME, which must not be the machine's file.
NAME=twistedetcd-test
PIDFILE="{home}/pid"
DAEMON="{home}/etcd"
START_ARGS="--make-pidfile --background"
set -a
. "{home}/default"
set +a
# With the package's NAME, the library would read the settings a second time.
. "{home}/default"
"""
[SETTINGS] = re.findall(r"```sh\n(.*?)```", section(DOCS / "tools.md", "Init scripts"), re.DOTALL)
NOT_RUNNING = 3


class InitScriptTests(SynchronousTestCase):
    def set_up_script(self):
        if not (os.path.exists(LIBRARY) and shutil.which("start-stop-daemon", path="/usr/sbin:/sbin")):
            raise SkipTest("needs Debian's sysvinit-utils and dpkg")
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        self.home, self.port = server.directory, server.port
        subprocess.run([script("twistedetcd"), "alias", self.home], check=True, capture_output=True)
        flags = "".join(f"ETCD_{flag.upper().replace('-', '_')}={server.flag(flag)}\n" for flag in FLAGS)
        (self.home / "default").write_text(flags + SETTINGS.replace("/usr/bin", str(self.home)))
        (self.home / "init").write_text(INIT_SCRIPT.format(home=self.home))

    def run_script(self, action):
        command = ["sh", LIBRARY, self.home / "init", action]
        # Under systemd, the library would otherwise hand the action to systemctl.
        environment = {**ENVIRONMENT, "SYSTEMCTL_SKIP_REDIRECT": "1"}
        return subprocess.run(
            command, env=environment, stdin=subprocess.DEVNULL, capture_output=True
        ).returncode

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def started_pid(self, action):
        self.assertEqual(0, self.run_script(action))
        pid_file = self.home / "pid"
        wait_until(lambda: pid_file.exists() and pid_file.read_text().endswith("\n"), "the PID file")
        pid = int(pid_file.read_text())
        self.addCleanup(self.kill_if_running, pid)
        wait_until(self.is_listening, "the member to listen")
        return pid

    def kill_if_running(self, pid):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if bytes(self.home) in Path(f"/proc/{pid}/cmdline").read_bytes():  # The PID may have been reused.
                os.kill(pid, signal.SIGKILL)

    def test_script_starts_one_member_and_restarts_and_stops_it(self):
        self.set_up_script()
        first = self.started_pid("start")
        self.assertEqual(first, self.started_pid("start"))
        self.assertEqual(0, self.run_script("status"))
        self.assertNotEqual(first, self.started_pid("restart"))
        self.assertEqual(0, self.run_script("stop"))
        self.assertFalse(self.is_listening())
        self.assertEqual(NOT_RUNNING, self.run_script("status"))

    def test_migration_guide_links_to_the_settings(self):
        self.assertIn("(tools.md#init-scripts)", section(DOCS / "migrating.md", "Swapping the binary"))
