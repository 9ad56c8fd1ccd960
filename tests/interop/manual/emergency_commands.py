"""Runs the commands of ``emergencies.md``, as printed, on a cluster of processes."""

import os
import re
import shlex
import shutil
import subprocess
from contextlib import closing
from pathlib import Path

from tests.interop.procedures import DOCS, section, steps_of
from tests.interop.self_managing import eventually
from tests.interop.servers import ENVIRONMENT, script, wait_until
from twistedetcd import sync

BUMP = 1_000_000_000
"""What the tests put in place of ``NUMBER``."""
REBUILD = "Rebuild from one member"


def commands_of(heading):
    return [command for command, _ in steps_of("emergencies.md", heading)]


def recovery_commands(emergency):
    """Return the commands that recover and start the survivor, with the flags in an emergency's row."""
    _compare, stop, recover, start, _update, _check_hashes = commands_of(REBUILD)
    [flags] = re.findall(
        rf"\| {emergency}[^|]*\| (?:None|`(.+?)`)", section(DOCS / "emergencies.md", REBUILD)
    )
    return [stop, f"{recover} {flags}", start]


class Operator:
    """
    A mixin for a `ClusterCase`, which sets ``members``, ``scratch`` and ``target``.

    Attributes:
        scratch: The directory in which commands run.
        target: The backup target.
        is_auto: Whether the cluster manages itself.
        has_wal_dirs: Whether each member has a separate WAL directory.
    """

    is_auto = has_wal_dirs = False

    def connect(self, name):
        return closing(sync.connect([self.members[name].endpoint], call_seconds=5))

    def wait_for_voters(self):
        wait_until(lambda: sum(not one.isLearner for one in self.members.members().values()) == 3, "voters")

    def volumes(self, name):
        server = self.members[name]
        return [server.data, *[server.directory / "wal"] * self.has_wal_dirs]

    def run_command(self, command, host="m1", status=0):
        """Run a command of the manual with this cluster's paths and addresses, and return its output."""
        if command == "systemctl stop etcd":
            if host in self.members.live:
                self.members.stop(host)
            return ""
        if command == "systemctl start etcd":
            self.members.start(host)
            return ""
        data, *wal_dirs = (shlex.quote(str(volume)) for volume in self.volumes(host))
        if " recover /var/lib/etcd" in command or " export m3.db" in command:
            command += "".join(f" --wal-dir={wal_dir}" for wal_dir in wal_dirs)
        for printed, actual in {
            "sudo -u etcd ": "",
            "chown etcd ": f"chown {os.getuid()} ",
            "/var/tmp": ".",
            "/opt/twistedetcd/bin/": "",
            "NUMBER": str(BUMP),
            "https://10.0.0.1:2379": self.members["m1"].endpoint,
            "https://10.0.0.1:2380": self.members.peer_url("m1"),
            "/var/lib/etcd": data,
            "s3://bucket/etcd": shlex.quote(str(self.target)),
        }.items():
            command = command.replace(printed, actual)
        environment = {
            **ENVIRONMENT,
            "PATH": f"{Path(script('x')).parent}{os.pathsep}{os.environ['PATH']}",
            "ETCDCTL_ENDPOINTS": ",".join(self.members[name].endpoint for name in self.members.servers),
        }
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.scratch,
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
        )
        self.assertEqual(status, done.returncode, f"{command}: {done.stdout}{done.stderr}")
        return done.stdout

    def replace(self, name):
        """Start a member without its data, after adding it to a static cluster."""
        members = self.members
        for volume in self.volumes(name):
            shutil.rmtree(volume)
        if self.is_auto:
            members[name].start()
            return
        with self.connect(members.leader()) as client:
            for member in client.members():
                if member.name == name:
                    client.remove_member(member.ID)
            eventually(lambda: client.add_member([members.peer_url(name)]), "the addition")
        members[name].start(
            members.initial_cluster([*members.live, name]), "--initial-cluster-state=existing"
        )

    def warnings(self):
        command = [script("twistedetcdctl"), f"--endpoints={self.members['m1'].endpoint}", "check", "cluster"]
        return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=60).stdout
