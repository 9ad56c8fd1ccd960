"""Under Docker's engine, the image and the Compose file work as deployment.md says."""

import re
import shlex
import shutil
import signal
from importlib.util import find_spec
from pathlib import Path

import yaml

from tests.deploy import artifacts
from tests.deploy.docker import ENDPOINTS, DockerCase
from tests.deploy.load import Load
from tests.deploy.sandbox import CommandError, eventually
from tests.interop.containers import APISIX_VARIABLES, BITNAMI, BITNAMI_USER, DEPLOY
from tests.interop.fork_server import ROOT
from tests.interop.procedures import DOCS, section, steps_of
from tests.interop.releases import RELEASES
from tests.interop.servers import reference_etcd, reference_series

PAGE = "deployment.md"
PASSWORD = "hunter2"
COMPOSE_FILE = (DEPLOY / "compose.yaml").read_text()
BITNAMI_DOCKERFILE = f"""
FROM python:3.14-slim-trixie
COPY etcd /usr/local/bin/
RUN install --directory --mode=775 {BITNAMI}/data
USER {BITNAMI_USER[0]}
CMD ["etcd", "--data-dir={BITNAMI}/data"]
"""
"""Stands in for Bitnami's image, which would need a registry: Go etcd, with that user and directory."""
APPLICATION = """
import subprocess

def application(environ, start_response):
    output = subprocess.check_output(["etcdctl", "put", "key", "value"])
    start_response("200 OK", [])
    return [output]
"""


def compose_procedure(introduction: str) -> tuple[str, str]:
    """Return the commands that follow some words under "Compose", with the change to their directory."""
    text = section(DOCS / PAGE, "Compose").partition(introduction)[2]
    return "cd deploy", re.findall(r"```sh\n(.*?)```", text, re.DOTALL)[0]


class DockerTests(DockerCase):
    """The tests are in one class, because each class would build the image again."""

    def manuals_commands(self, options: str = "") -> str:
        """Return the commands that run a member with `PASSWORD`, and with further options of `docker run`."""
        [_, (read, _), (command, _)] = steps_of(PAGE, "Docker")
        return f"{read} <<< '{PASSWORD}'\n" + command.replace("docker run", f"docker run {options}")

    def run_container(self, options: str = "") -> str:
        """Run the manual's container in the background, and return its ID once it serves."""
        container = self.shell(self.manuals_commands(f"--detach {options}")).strip()
        self.login = (f"--user=root:{PASSWORD}",)
        self.wait_for_member()
        return container

    def start_cluster(self, compose_file: str = COMPOSE_FILE) -> None:
        """Start the manual's cluster, which then has the key ``greeting``."""
        self.write_compose_file(compose_file)
        self.follow(*steps_of(PAGE, "Compose"))

    def assert_login_is_required(self, endpoint: str) -> None:
        error = self.assertRaises(CommandError, self.etcdctl, "put key value", endpoint)
        self.assertIn("user name is empty", str(error))

    def test_manuals_command_builds_the_image_with_buildkit(self) -> None:
        comments = self.shell("docker history --format='{{.Comment}}' twistedetcd")
        self.assertIn("buildkit.dockerfile", comments)

    def test_minimal_example_builds_serves_and_becomes_healthy(self) -> None:
        build = (DOCS / "examples/Dockerfile").read_text().splitlines()[0].removeprefix("# ")
        self.shell(f"cd {shlex.quote(str(ROOT))}", build.replace("-t twistedetcd", "-t example"))
        container = self.shell(self.manuals_commands("--detach").replace(" twistedetcd", " example")).strip()
        self.login = (f"--user=root:{PASSWORD}",)
        self.wait_for_member()
        self.assertEqual("OK\n", self.etcdctl("put key value"))
        eventually(lambda: self.inspect(container)["State"]["Health"]["Status"] == "healthy", "its health")

    def test_manuals_container_requires_a_login(self) -> None:
        self.run_container()
        self.login = ()
        self.assert_login_is_required("127.0.0.1:2379")

    def test_only_a_new_store_needs_a_password_or_consent(self) -> None:
        [consent] = re.findall(r"`(-e ALLOW_NONE\S+)`", section(DOCS / PAGE, "Docker"))

        def commands(options: str) -> str:
            return re.sub(r"-e ETCD_ROOT_PASSWORD=\S+", options, self.manuals_commands())

        for options in ("", "-e ETCD_ROOT_PASSWORD="):
            error = self.assertRaises(CommandError, self.shell, commands(options))
            self.assertIn("set a password", str(error))
        for options, key in ((consent, "first"), ("", "second")):
            container = self.shell(commands(f"--detach {options}")).strip()
            self.wait_for_member()
            self.etcdctl(f"put {key} value")
            keys = self.etcdctl("get a z --keys-only").split()
            self.shell(f"docker rm --force {container}")
        self.assertEqual(["first", "second"], keys)

    def test_application_runs_with_a_member_that_needs_no_password(self) -> None:
        # Mounting the application spares a second build of the image.
        packages = self.sandbox.home / "packages"
        for module in ("gunicorn", "packaging"):
            shutil.copytree(Path(find_spec(module).origin).parent, packages / module)
        (packages / "shop").mkdir()
        (packages / "shop/wsgi.py").write_text(APPLICATION)
        program = self.sandbox.home / "gunicorn"
        program.write_text('#!/bin/sh\nPYTHONPATH=/srv exec /opt/twistedetcd/bin/python -m gunicorn "$@"\n')
        program.chmod(0o755)
        options = f"--detach -v {packages}:/srv -v {program}:/opt/twistedetcd/bin/gunicorn"
        text = section(DOCS / PAGE, "An application and its member")
        [command] = re.findall(r"```sh\n(.*?)```", text, re.DOTALL)
        container = self.shell(command.replace("docker run", f"docker run {options}")).strip()
        fetch = (
            "import urllib.request as r; print(r.urlopen('http://127.0.0.1:8000').read().decode(), end='')"
        )
        self.assertEqual("OK\n", eventually(lambda: self.sandbox.run("python3", "-c", fetch), "gunicorn"))
        self.shell(f"docker stop {container}")
        self.assertEqual("0\n", self.shell(f"docker wait {container}"))

    def test_volume_keeps_the_writes_through_stop_kill_restart_and_removal(self) -> None:
        container = self.run_container()
        # A member that missed the ten seconds of `docker stop` would be killed too.
        for action, status in (("stop", 0), ("kill", 128 + signal.SIGKILL)):
            self.etcdctl(f"put before-{action} value")
            self.shell(f"docker {action} {container}")
            self.assertEqual(f"{status}\n", self.shell(f"docker wait {container}"))
            self.shell(f"docker start {container}")
            self.wait_for_member()
        self.etcdctl("put before-restart value")
        self.shell(f"docker restart {container}")
        self.wait_for_member()
        self.shell(f"docker rm --force {container}")
        self.run_container()
        keys = self.etcdctl("get before- --prefix --keys-only").split()
        self.assertEqual(["before-kill", "before-restart", "before-stop"], keys)

    def test_member_runs_as_an_ordinary_user_on_a_read_only_root(self) -> None:
        [options] = re.findall(r"add `(--user=\S+ --read-only)`", section(DOCS / PAGE, "Docker"))
        container = self.run_container(options)
        self.etcdctl("put key value")
        self.etcdctl("defrag")  # creates files
        self.shell(f"docker restart {container}")
        self.wait_for_member()
        self.assertEqual(
            "key\nvalue\n", self.shell(f"docker exec {container} etcdctl {self.login[0]} get key")
        )
        owners = self.shell(f"docker exec {container} find /var/lib/etcd/data -printf '%U:%G\\n'")
        self.assertEqual({"1000:1000"}, set(owners.split()))
        self.assertNotIn('"level":"error"', self.shell(f"docker logs {container} 2>&1"))

    def test_cluster_keeps_its_members_and_data_when_its_containers_are_replaced(self) -> None:
        self.start_cluster()
        before = self.voters()
        self.compose("down")
        self.compose("up --wait")
        self.assert_cluster_has("greeting")
        self.assertEqual(before, self.voters())

    def test_uncommented_root_password_is_required_on_every_member(self) -> None:
        text, count = re.subn(r"# (?=secrets:|ETCD_\w+:)", "", COMPOSE_FILE)
        self.assertEqual(4, count)
        self.write_compose_file(text)
        self.shell("echo hunter2 > deploy/root-password", "chmod 644 deploy/root-password")
        self.compose("up --wait")
        for endpoint in ENDPOINTS.values():
            self.assert_login_is_required(endpoint)
        self.login = ("--user=root:hunter2",)
        self.assert_cluster_has()

    def test_added_flag_keeps_the_published_ports_and_the_data(self) -> None:
        self.start_cluster()
        before = self.voters()
        self.write_compose_file(COMPOSE_FILE.replace("&member\n", "&member\n  command: [--log-level=warn]\n"))
        self.compose("up --wait")
        self.assertEqual(["--log-level=warn"], self.inspect("twistedetcd-etcd1-1")["Args"])
        self.assert_cluster_has("greeting")
        self.assertEqual(before, self.voters())

    def test_member_whose_volume_was_removed_replaces_itself(self) -> None:
        self.start_cluster()
        before = self.voters()
        self.lose_volumes("etcd2")
        self.compose("up --wait")
        self.assert_cluster_has("greeting")
        after = self.voters()
        self.assertEqual(["etcd2"], [name for name in ENDPOINTS if before[name] != after[name]])

    def test_survivor_is_recovered_while_two_members_wait_with_empty_volumes(self) -> None:
        self.start_cluster()
        self.lose_volumes("etcd2", "etcd3")
        self.compose("up --detach")
        for service in ("etcd2", "etcd3"):
            # People take longer than the health check does, and `up --wait` fails on an unhealthy container.
            eventually(lambda service=service: "(unhealthy)" in self.compose(f"ps {service}"), service)
            self.assertIn("waiting", self.compose(f"logs {service}"))
        self.shell(*compose_procedure("lost quorum"))
        self.assert_cluster_has("greeting")

    def test_upgrade_from_the_last_release_under_load_keeps_the_quorum_and_all_writes(self) -> None:
        release = artifacts.release(RELEASES[-1])
        old_image = self.shell(f"docker load --quiet < {release / 'image.tar'}").split()[-1]
        self.shell(f"docker tag {old_image} twistedetcd")
        self.start_cluster((release / "source/deploy/compose.yaml").read_text())
        before, load = self.voters(), Load(self.sandbox, ",".join(ENDPOINTS.values()))
        self.addCleanup(load.stop)
        load.wait_for_more()

        self.build_image()
        self.write_compose_file(COMPOSE_FILE)
        events = self.events_during(*compose_procedure("To upgrade"))
        load.wait_for_more()
        load.stop()

        # The quorum lasts only if each member is healthy again before the next one stops.
        steps = ("die", "health_status: healthy")
        self.assertEqual([f"{service} {step}" for service in ENDPOINTS for step in steps], events)
        new_image = self.inspect("twistedetcd")["Id"]
        self.assertNotEqual(self.inspect(old_image)["Id"], new_image)
        for service in ENDPOINTS:
            container = self.inspect(f"twistedetcd-{service}-1")
            self.assertEqual((new_image, 0), (container["Image"], container["RestartCount"]))
        self.assertEqual(before, self.voters())
        self.assert_cluster_has("greeting", *load.acknowledged)

    def test_upgrade_fails_at_a_member_that_cannot_start_and_spares_the_others(self) -> None:
        self.start_cluster()
        others = self.compose("ps --quiet etcd2 etcd3")
        self.write_compose_file(COMPOSE_FILE.replace("&member\n", "&member\n  command: [--no-such-flag]\n"))
        self.assertRaises(CommandError, self.shell, *compose_procedure("To upgrade"))
        self.assertIn("no-such-flag", self.compose("logs etcd1"))
        self.assertEqual(others, self.compose("ps --quiet etcd2 etcd3"))
        eventually(lambda: self.etcdctl("put key value", ENDPOINTS["etcd2"]), "a leader")

    def test_added_volume_is_writable_once_it_is_given_to_the_members_user(self) -> None:
        text = COMPOSE_FILE.replace(':/var/lib/etcd"]', ':/var/lib/etcd", "backups:/backups"]')
        self.write_compose_file(text.replace("\nvolumes:\n", "\nvolumes:\n  backups:\n"))
        write = "run --rm etcd2 touch /backups/file"
        self.assertIn("Permission denied", str(self.assertRaises(CommandError, self.compose, write)))
        [chown] = re.findall(r"`(docker compose run [^`]+ chown [^`]+)`", section(DOCS / PAGE, "Compose"))
        self.shell("cd deploy", chown)
        self.compose(write)

    def use_bitnami_service(self, image: str) -> None:
        service = {"image": image, "environment": APISIX_VARIABLES}
        service |= {"ports": ["127.0.0.1:2379:2379"], "volumes": [f"data:{BITNAMI}"]}
        document = {"name": "application", "services": {"etcd": service}, "volumes": {"data": None}}
        (self.sandbox.home / "compose.yaml").write_text(yaml.safe_dump(document))

    def test_volume_of_bitnamis_layout_is_taken_over_and_given_back(self) -> None:
        context = self.sandbox.home / "bitnami"
        context.mkdir()
        shutil.copy(reference_etcd(), context / "etcd")
        (context / "Dockerfile").write_text(BITNAMI_DOCKERFILE)
        self.use_bitnami_service("bitnami-layout")
        self.shell("docker build --tag=bitnami-layout bitnami", "docker compose up --detach")
        self.wait_for_member()
        self.etcdctl("put first etcd")

        self.use_bitnami_service("twistedetcd")
        [(replace, _), (list_keys, _)] = steps_of("migrating.md", "Replacing Bitnami's image")
        self.shell(replace)
        self.wait_for_member()
        self.assertEqual(["first"], self.shell(list_keys).split())
        self.etcdctl("put second twistedetcd")

        if reference_series() == "3.5":
            tool = "docker compose exec etcd etcdctl"
            self.shell(f"{tool} downgrade enable 3.5")
            eventually(lambda: self.shell(f"{tool} check migration --to=3.5"), "the downgrade")
        self.follow(*steps_of("migrating.md", "Going back to Bitnami's image"))
        self.use_bitnami_service("bitnami-layout")
        self.shell("docker compose up --detach")
        self.wait_for_member()
        self.assertEqual("first\netcd\nsecond\ntwistedetcd\n", self.etcdctl("get a z"))
