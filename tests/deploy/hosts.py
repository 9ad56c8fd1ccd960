"""A test case that sets up the recommended cluster of auto-cluster.md on three hosts with systemd."""

import json
import re
import textwrap
from collections.abc import Mapping
from typing import Any, ClassVar

from tests.deploy import artifacts
from tests.deploy.sandbox import Sandbox, SandboxCase, eventually
from tests.interop.procedures import DOCS, section, steps_of
from tests.interop.servers import script

HOSTS = ("m1", "m2", "m3")
OPERATOR = "operator"
"""The host that the manual calls "your own machine"."""
CREDENTIALS = {
    "AWS_ENDPOINT_URL": "http://10.0.0.254:9000",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "password",
    "AWS_EC2_METADATA_DISABLED": "true",
}
TIMEOUTS = {"ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}
"""On a busy machine, the manual's commands can need longer than their defaults."""
CREATE_BUCKET = "import boto3; s3 = boto3.client('s3'); s3.create_bucket(Bucket='bucket')"
SESSION = "cd /shared; touch /run/session; . /run/session; set -ae; trap 'export -p > /run/session' EXIT"
"""Keeps a host's variables from one command to the next, as a terminal does."""


def address(host: str) -> str:
    return f"10.0.0.{HOSTS.index(host) + 1}"


def commands_of(heading: str, page: str = "emergencies.md") -> list[str]:
    return [command for command, _ in steps_of(page, heading)]


class HostsCase(SandboxCase):
    """
    Each test starts with three voters that have the value ``blue`` in ``/app/color``, and must end with them.

    Attributes:
        settings: Lines for /etc/default/etcd that add to the manual's, or override them.
    """

    settings: ClassVar[Mapping[str, str]] = {}

    def create_sandbox(self) -> Sandbox:
        return Sandbox(artifacts.SCRIPTS / "hosts.sh", artifacts.installed_host(), programs=artifacts.minio())

    def set_up_sandbox(self) -> None:
        """Follow "Setting up" from its second step."""
        page = commands_of("Setting up", "auto-cluster.md")
        start = next(index for index, command in enumerate(page) if command.startswith("systemctl"))
        self.on(
            OPERATOR, *page[:start], *(f"{name}={value}" for name, value in (CREDENTIALS | TIMEOUTS).items())
        )
        eventually(lambda: self.on(OPERATOR, f'python -c "{CREATE_BUCKET}"', "echo created"), "the bucket")
        for host in HOSTS:
            self.configure(host)
            self.on(host, page[start])
        for command in page[start + 1 :]:
            eventually(lambda command=command: self.on(OPERATOR, command, "echo done"), command)
        self.ctl("put /app/color blue")
        for host in HOSTS:
            self.wait_for_log(host, "saved backup snapshot")

    def configure(self, host: str) -> None:
        [text] = re.findall(r"```ini\n(.*?) *```", section(DOCS / "auto-cluster.md"), re.DOTALL)
        own, shared = textwrap.dedent(text).split("\n\n")
        own = own.replace("m1", host).replace(address("m1"), address(host))
        files = f"ca.pem root-password {host}.pem {host}.key"
        more = "".join(f"{name}={value}\n" for name, value in {**CREDENTIALS, **self.settings}.items())
        self.on(
            host,
            f"install -D --owner=etcd --mode=600 --target-directory=/etc/etcd {files}",
            f"(umask 077; echo '{own}\n{shared}{more}' > /etc/default/etcd)",
        )

    def logs(self) -> str:
        return "\n".join(self.on(host, "journalctl --unit=etcd --lines=15") for host in HOSTS)

    def on(self, host: str, *commands: str) -> str:
        """Run commands as root on a host, and return their output.  All must succeed."""
        return self.sandbox.run("./on", host, "bash", "-c", "\n".join([SESSION, *commands]))

    def follow(self, heading: str, *hosts: str) -> None:
        """Run the commands of a section of emergencies.md on each of these hosts."""
        commands = [  # a flag may not repeat a variable
            f"env --unset=ETCDCTL_COMMAND_TIMEOUT {command}" if "--command-timeout" in command else command
            for command in commands_of(heading)
        ]
        for host in hosts:
            self.on(host, *commands)

    def ctl(self, arguments: str, *hosts: str, stdin: str = "") -> str:
        """Run Go's etcdctl, which starts faster than ours, against some members or else all."""
        endpoints = ",".join(f"https://{address(host)}:2379" for host in hosts or HOSTS)
        flags = ["--cacert=shared/ca.pem", "--cert=shared/root.pem", "--key=shared/root.key"]
        flags += [f"--endpoints={endpoints}", "--dial-timeout=10s", "--command-timeout=10s"]
        return self.sandbox.run(script("etcdctl"), *flags, *arguments.split(), stdin=stdin)

    def back_up(self) -> None:
        """Wait until the backup has all writes."""
        self.on(OPERATOR, "ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 twistedetcdctl backup now")

    def put(self, value: str, *hosts: str) -> int:
        """Set the color, and return the revision."""
        return json.loads(self.ctl(f"put /app/color {value} -w json", *hosts))["header"]["revision"]

    def voters(self, *hosts: str) -> dict[str, int]:
        members = json.loads(self.ctl("member list -w json", *hosts))["members"]
        return {one["name"]: one["ID"] for one in members if "name" in one and not one.get("isLearner")}

    def unit(self, host: str) -> dict[str, Any]:
        """Return the properties of a host's unit."""
        return dict(line.split("=", 1) for line in self.on(host, "systemctl show etcd").splitlines())

    def start(self, *hosts: str) -> None:
        for host in hosts:
            self.on(host, "systemctl start --no-block etcd")

    def stop(self, *hosts: str) -> None:
        for host in hosts:
            self.on(host, "systemctl stop etcd")

    def lose_data(self, *hosts: str) -> None:
        self.stop(*hosts)
        for host in hosts:
            self.on(host, "rm -r /var/lib/etcd/*")

    def mark_journal(self, host: str) -> None:
        """Make `journal` skip the lines so far."""
        self.on(host, "journalctl --sync", "since=$(date '+%F %T.%6N')")

    def journal(self, host: str, options: str = "") -> str:
        return self.on(host, f'journalctl --unit=etcd --output=cat --all --since="${{since:-@0}}" {options}')

    def wait_for_log(self, host: str, text: str) -> None:
        eventually(lambda: text in self.journal(host), f"{text!r} in the journal of {host}")

    def assert_healthy(self, color: str = "blue") -> None:
        """Wait for three voters in one cluster, and check the color on each."""
        for host in HOSTS:
            eventually(lambda host=host: self.unit(host)["ActiveState"] == "active", f"the unit on {host}")
        eventually(lambda: set(self.voters()) == set(HOSTS), "three voters")
        clusters = set()
        for host in HOSTS:
            self.assertEqual(f"{color}\n", self.ctl("get /app/color --print-value-only", host))
            clusters.add(tuple(sorted(self.voters(host).items())))
        self.assertEqual(1, len(clusters), clusters)
        self.put("blue")
