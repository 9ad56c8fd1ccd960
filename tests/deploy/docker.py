"""A test case with a Docker engine, on which the manual's command has built the image."""

import json
import shlex
import time
from pathlib import Path
from typing import Any

from tests.deploy import artifacts
from tests.deploy.sandbox import Sandbox, SandboxCase, eventually
from tests.interop.fork_server import ROOT
from tests.interop.procedures import OMITTED, Step, steps_of
from tests.interop.servers import script

ENDPOINTS = {"etcd1": "127.0.0.1:23791", "etcd2": "127.0.0.1:23792", "etcd3": "127.0.0.1:23793"}
"""The services of deploy/compose.yaml."""
REMOVE_ALL = """
docker ps --all --quiet | xargs --no-run-if-empty docker rm --force
docker volume ls --quiet | xargs --no-run-if-empty docker volume rm
docker network prune --force
"""


class DockerCase(SandboxCase):
    """
    Each test starts without containers and volumes.  Its commands run in the sandbox's home.

    Attributes:
        login: What `etcdctl` needs to log in.
    """

    login: tuple[str, ...] = ()

    def create_sandbox(self) -> Sandbox:
        arguments = (artifacts.compose(), artifacts.base(), artifacts.package_mirror(), artifacts.docker())
        return Sandbox(artifacts.SCRIPTS / "docker.sh", *arguments, programs=Path(script("etcdctl")).parent)

    def set_up_sandbox(self) -> None:
        (self.sandbox.home / "deploy").mkdir()
        self.build_image()

    def setUp(self) -> None:
        super().setUp()
        self.shell(REMOVE_ALL)

    def logs(self) -> str:
        commands = """
            docker ps --all; tail -n 10 log/dockerd.log
            for id in $(docker ps --all --quiet); do echo $id; docker logs --tail=30 $id; done
        """
        return self.shell(f"exec 2>&1; {commands}")

    def shell(self, *commands: str) -> str:
        """Run commands that must all succeed, and return their output."""
        return self.sandbox.run("bash", "-ec", "\n".join(commands))

    def follow(self, *steps: Step) -> None:
        """Run commands of the manual, and check the output that it shows."""
        for command, expected in steps:
            output = self.shell(command)
            if expected not in ("", OMITTED):
                self.assertEqual(expected, output)

    def build_image(self) -> None:
        [(build, _), *_] = steps_of("deployment.md", "Docker")
        self.shell(f"cd {shlex.quote(str(ROOT))}", build)

    def inspect(self, container: str) -> Any:
        return json.loads(self.shell(f"docker inspect {container}"))[0]

    def etcdctl(self, arguments: str, endpoint: str = "127.0.0.1:2379") -> str:
        """Run Go's etcdctl outside the containers, so that it needs a published port."""
        flags = (f"--endpoints={endpoint}", "--dial-timeout=10s", "--command-timeout=10s", *self.login)
        return self.sandbox.run("etcdctl", *flags, *arguments.split())

    def wait_for_member(self) -> None:
        eventually(lambda: self.etcdctl("get ready --write-out=json"), "the member")

    # Compose.

    def write_compose_file(self, text: str) -> None:
        (self.sandbox.home / "deploy/compose.yaml").write_text(text)

    def compose(self, arguments: str) -> str:
        return self.shell(f"docker compose -f deploy/compose.yaml {arguments}")

    def events_during(self, *commands: str) -> list[str]:
        """Run commands, and return in order which services exited or changed their health meanwhile."""
        since = time.time()
        self.shell(*commands)
        line = '{{index .Actor.Attributes "com.docker.compose.service"}} {{.Action}}'
        options = f"--since={since} --until={time.time()} --filter=event=die --filter=event=health_status"
        return self.shell(f"docker events {options} --format='{line}'").splitlines()

    def lose_volumes(self, *services: str) -> None:
        for service in services:
            self.compose(f"kill {service}")
            self.compose(f"rm --force {service}")
            self.shell(f"docker volume rm twistedetcd_{service}")

    def voters(self, service: str = "etcd1") -> dict[str, int]:
        members = json.loads(self.etcdctl("member list --write-out=json", ENDPOINTS[service]))["members"]
        return {one["name"]: one["ID"] for one in members if "name" in one and not one.get("isLearner")}

    def assert_cluster_has(self, *keys: str) -> None:
        """Check that the three services are the voters of one cluster, and that each serves the keys."""
        voters = self.voters()
        self.assertEqual(set(ENDPOINTS), set(voters))
        for service, endpoint in ENDPOINTS.items():
            self.assertEqual(voters, self.voters(service))
            stored = self.etcdctl("get a --from-key --keys-only", endpoint).split()
            self.assertEqual(set(), set(keys) - set(stored), service)
            self.assertEqual("OK\n", self.etcdctl(f"put writable {service}", endpoint))
