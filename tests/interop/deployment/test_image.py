"""The image of deploy/Dockerfile replaces etcd's, and the earlier example's."""

import json
import os
import re
import shlex
import signal
from dataclasses import replace
from pathlib import Path

import yaml
from twisted.trial.unittest import SkipTest

from tests.interop.containers import (
    APISIX_VARIABLES,
    BITNAMI,
    BITNAMI_USER,
    DEPLOY,
    ContainerCase,
    Sandbox,
    require,
)
from tests.interop.procedures import steps_of
from tests.interop.servers import reference_etcd, reference_series, run, wait_until
from tests.manual import manifests
from tests.tiers import if_long

DATA = "/var/lib/etcd"
PKI = "/etc/kubernetes/pki/etcd"
ANONYMOUS = {"ALLOW_NONE_AUTHENTICATION": "yes"}
EXAMPLE_USER = (999, 999)
"""The user that docs/examples/Dockerfile creates."""


@if_long
class KubeadmTests(ContainerCase):
    """Runs the static pod that kubeadm generates, with its certificates."""

    def setUp(self) -> None:
        require("kubeadm")
        super().setUp()
        host, address = self.add_host()
        node = self.volume("node", 0o755)
        kubeadm_version = run("kubeadm", "version", "--output=short").strip()
        documents = [
            {
                "kind": "InitConfiguration",
                "localAPIEndpoint": {"advertiseAddress": address},
                "nodeRegistration": {"name": "node", "criSocket": "unix:///run/absent.sock"},
            },
            {"kind": "ClusterConfiguration", "kubernetesVersion": kubeadm_version},
        ]
        (node / "kubeadm.yaml").write_text(
            yaml.safe_dump_all({"apiVersion": "kubeadm.k8s.io/v1beta4", **one} for one in documents)
        )
        for phase in ("certs all", "etcd local"):
            run(
                *host.enter,
                "kubeadm",
                f"--rootfs={node}",
                "init",
                "phase",
                *phase.split(),
                "--config=/kubeadm.yaml",
            )
        pod = yaml.safe_load((node / "etc/kubernetes/manifests/etcd.yaml").read_text())["spec"]
        [self.spec] = pod["containers"]
        paths = {volume["name"]: node / volume["hostPath"]["path"][1:] for volume in pod["volumes"]}
        mounts = {mount["mountPath"]: paths[mount["name"]] for mount in self.spec["volumeMounts"]}
        # Without a user in the manifest, the kubelet takes the image's.
        self.assertNotIn("runAsUser", json.dumps(pod))
        self.assertNotIn("User", self.image)
        self.sandbox = Sandbox(host, mounts=mounts)

    def start_pod(self, sandbox: Sandbox):
        """Start the manifest's command, and wait until all its probes pass."""
        container = self.start(sandbox, self.spec["command"])
        ports = {port["name"]: port["containerPort"] for port in self.spec.get("ports", ())}
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            request = self.spec[probe]["httpGet"]
            container.wait_for_probe(ports.get(request["port"], request["port"]), request["path"])
        return container

    def etcdctl(self, *arguments: str) -> str:
        flags = [f"--cacert={PKI}/ca.crt", f"--cert={PKI}/healthcheck-client.crt"]
        flags += [f"--key={PKI}/healthcheck-client.key", "--endpoints=https://127.0.0.1:2379"]
        return self.execute(self.sandbox, "etcdctl", *flags, *arguments)

    def test_image_runs_kubeadms_static_pod_and_saves_a_snapshot(self) -> None:
        container = self.start_pod(self.sandbox)
        self.etcdctl("put", "key", "value")
        self.etcdctl("snapshot", "save", f"{DATA}/saved.db")
        status = self.execute(self.sandbox, "etcdutl", "snapshot", "status", "saved.db", "--write-out=json")
        self.assertEqual(2, json.loads(status)["revision"])
        self.assertEqual(0, container.stop())

    def test_static_pod_migrates_from_etcd_and_back_by_changing_the_image(self) -> None:
        if reference_series() == "3.5":
            raise SkipTest("kubeadm's flags need etcd 3.6 or later: set ETCD to its path")
        # PATH has this directory before /usr/local/bin.
        original = replace(self.sandbox, read_only_mounts={"/usr/local/sbin": Path(reference_etcd()).parent})
        container = self.start_pod(original)
        self.assertNotIn("twistedetcd_", original.host.get("http://127.0.0.1:2381/metrics"))
        self.etcdctl("put", "first", "etcd")
        container.stop()

        container = self.start_pod(self.sandbox)
        self.assertIn("twistedetcd_", original.host.get("http://127.0.0.1:2381/metrics"))
        self.etcdctl("put", "second", "twistedetcd")
        self.etcdctl("check", "migration", f"--to={reference_series()}")
        self.assertEqual(0, container.stop())

        # The manual's init container runs again whenever the pod is recreated.
        [converter] = manifests("kubernetes.md")[0]["initContainers"]
        self.assertIn(converter["volumeMounts"][0], self.spec["volumeMounts"])
        for _ in range(2):
            self.execute(self.sandbox, *converter["command"])
            container = self.start_pod(original)
            self.assertEqual("first\netcd\nsecond\ntwistedetcd\n", self.etcdctl("get", "--prefix", ""))
            container.stop()


@if_long
class EntryPointTests(ContainerCase):
    """Runs the image as ``docker run`` does."""

    def image_volume(self, name: str) -> Path:
        """Return a new volume, which takes its mode from the image."""
        return self.volume(name, (self.root / DATA[1:]).stat().st_mode & 0o7777)

    def test_any_user_runs_either_backend_with_settings_from_the_environment(self) -> None:
        for backend in ("lmdb", "berkeleydb"):
            volume = self.image_volume(backend)
            environment = {"ETCD_DATA_DIR": f"{DATA}/other", "ETCD_BACKEND": backend, **ANONYMOUS}
            sandbox = Sandbox(self.add_host()[0], (54321, 0), environment, {DATA: volume})
            container = self.start(sandbox, self.image["Entrypoint"])
            container.wait_for_probe(2379, "/readyz")
            self.assertEqual(
                "OK\n", self.execute(sandbox, *self.image["Entrypoint"], "etcdctl", "put", "a", "1")
            )
            self.assertEqual(0, container.stop())
            self.assertEqual(["other"], [path.name for path in volume.iterdir()])
            lines = [json.loads(line) for line in container.log.read_text().splitlines()]
            self.assertEqual(
                [], [line for line in lines if "cache" in line["msg"] or line["level"] == "error"]
            )

    def test_arguments_are_either_flags_or_a_command(self) -> None:
        sandbox = Sandbox(self.add_host()[0])
        for arguments in ([], ["etcd"], ["/usr/local/bin/etcd"]):
            output = self.execute(sandbox, *self.image["Entrypoint"], *arguments, "--version")
            self.assertIn("etcd Version: 3.6", output)

    def test_image_keeps_what_tracing_and_s3_with_a_role_need(self) -> None:
        program = """if True:
            import boto3, pyrage, twistedetcd.api.interceptors.spans
            for service in ("s3", "sts", "sso", "sso-oidc"):
                boto3.client(service, "us-east-1", aws_access_key_id="id", aws_secret_access_key="key")
            print("loaded")
        """
        output = self.execute(Sandbox(self.add_host()[0]), "/opt/twistedetcd/bin/python", "-c", program)
        self.assertEqual("loaded\n", output)

    def test_start_compiles_no_module(self) -> None:
        sandbox = Sandbox(self.add_host()[0])
        imports = self.execute(sandbox, "sh", "-c", "PYTHONVERBOSE=1 etcd --version 2>&1")
        self.assertIn("# code object from", imports)
        self.assertEqual([], re.findall(r"# code object from (\S+\.py)$", imports, re.MULTILINE))

    def test_pid_1_exits_on_a_signal_that_arrives_before_the_reactor_runs(self) -> None:
        volume = self.image_volume("etcd")
        os.mkfifo(volume / "config")
        sandbox = Sandbox(self.add_host()[0], mounts={DATA: volume})
        for number in (signal.SIGTERM, signal.SIGINT):
            container = self.start(sandbox, ["etcd", "--config-file=config"])
            with (volume / "config").open("w"):  # returns once the member is blocked in reading it
                self.assertEqual(0, container.stop(number))

    def test_data_is_found_however_the_container_is_started(self) -> None:
        entry_point, host = self.image["Entrypoint"], self.add_host()[0]
        commands = [entry_point, [*entry_point, "--log-level=info"], ["etcd"]]
        for name, first in (("data", commands[0]), ("m1.etcd", commands[2])):
            volume = self.image_volume(name)
            sandbox = Sandbox(host, environment={"ETCD_NAME": "m1", **ANONYMOUS}, mounts={DATA: volume})
            for command in (first, *(other for other in commands if other != first)):
                container = self.start(sandbox, command)
                container.wait_for_probe(2379, "/readyz")
                if command == first:
                    self.execute(sandbox, "etcdctl", "put", "key", "value")
                self.assertEqual("key\nvalue\n", self.execute(sandbox, "etcdctl", "get", "key"))
                self.assertEqual(0, container.stop())
            self.assertEqual([name], [path.name for path in volume.iterdir()])

    def test_volume_of_the_earlier_example_keeps_its_data_and_its_owner(self) -> None:
        volume = self.volume("etcd", 0o700, EXAMPLE_USER)
        sandbox = Sandbox(self.add_host()[0], mounts={DATA: volume})
        container = self.start(
            replace(sandbox, user=EXAMPLE_USER), ["twistedetcd", f"--data-dir={DATA}/data"]
        )
        container.wait_for_probe(2379, "/readyz")
        self.execute(sandbox, "etcdctl", "put", "key", "value")
        container.stop()
        container = self.start(sandbox, self.image["Entrypoint"])
        container.wait_for_probe(2379, "/readyz")
        self.assertEqual("key\nvalue\n", self.execute(sandbox, "etcdctl", "get", "key"))
        self.execute(sandbox, "etcdctl", "defrag")  # creates files
        self.assertEqual(0, container.stop())
        self.assertEqual(
            {EXAMPLE_USER}, {(one.stat().st_uid, one.stat().st_gid) for one in volume.rglob("*")}
        )

    def test_compose_file_forms_a_cluster_of_three_whose_health_check_needs_no_user(self) -> None:
        containers = []
        for name, service in yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"].items():
            host, address = self.add_host()
            self.publish({name: address})
            [(volume, _, path)] = [text.partition(":") for text in service["volumes"]]
            user = tuple(map(int, service["user"].split(":")))
            sandbox = Sandbox(host, user, service["environment"], {path: self.image_volume(volume)})
            containers.append(self.start(sandbox, self.image["Entrypoint"]))
        for container in containers:
            container.wait_for_probe(2379, "/readyz")
        self.assertEqual(3, self.execute(sandbox, "etcdctl", "member", "list").count("started"))
        for command in ("user add root:password", "user grant-role root root", "auth enable"):
            self.execute(sandbox, "etcdctl", *command.split())
        health_check = service["healthcheck"]["test"][1:]
        self.execute(sandbox, *health_check)
        container.stop(signal.SIGKILL)
        self.assertRaises(AssertionError, self.execute, sandbox, *health_check)


@if_long
class BitnamiTests(ContainerCase):
    """Runs the image with the volume and the variables of a Compose file for Bitnami's."""

    def setUp(self) -> None:
        super().setUp()
        self.entry_point, self.host = self.image["Entrypoint"], self.add_host()[0]

    def create_service(self, name: str, **variables: str) -> Sandbox:
        """Return a service with a new named volume, whose directories are as in Bitnami's image."""
        volume = self.volume(name, 0o755)
        self.volume(f"{name}/data", 0o775)
        return Sandbox(self.host, environment=APISIX_VARIABLES | variables, mounts={BITNAMI: volume})

    def start_etcd(self, service: Sandbox):
        """Start Go etcd as Bitnami's image does."""
        variables = {name: value for name, value in APISIX_VARIABLES.items() if name.endswith("_URLS")}
        original = replace(
            service,
            user=BITNAMI_USER,
            environment={**variables, "ETCD_DATA_DIR": f"{BITNAMI}/data"},
            read_only_mounts={"/usr/local/sbin": Path(reference_etcd()).parent},
        )
        container = self.start(original, ["etcd"])
        container.wait_for_probe(2379, "/health")
        self.assertNotIn("twistedetcd_", self.host.get("http://127.0.0.1:2379/metrics"))
        return container

    def etcdctl(self, command: str) -> str:
        return self.execute(Sandbox(self.host), "etcdctl", *command.split())

    def assert_login_is_required(self) -> None:
        self.assertIn("user name is empty", str(self.assertRaises(AssertionError, self.etcdctl, "put a 1")))

    def check_there_and_back(self, service: Sandbox, login: str, *setup: str) -> None:
        container = self.start_etcd(service)
        for command in ("put first etcd", *setup):
            self.etcdctl(command)
        container.stop()

        container = self.start(service, self.entry_point)
        container.wait_for_probe(2379, "/readyz")
        self.assertIn("process_open_fds", self.host.get("http://127.0.0.1:2379/metrics"))
        if login:
            self.assert_login_is_required()
        self.etcdctl(f"{login} put second twistedetcd")
        if reference_series() == "3.5":
            self.etcdctl(f"{login} downgrade enable 3.5")
            wait_until(lambda: '"3.5.0"' in self.host.get("http://127.0.0.1:2379/version"), "the downgrade")
        self.assertEqual(0, container.stop())
        self.assertNotIn("hunter2", container.log.read_text())
        files = service.mounts[BITNAMI].glob("data/**/*")
        self.assertEqual({BITNAMI_USER}, {(one.stat().st_uid, one.stat().st_gid) for one in files})

        for command, _ in steps_of("migrating.md", "Going back to Bitnami's image")[1:]:
            self.execute(service, *self.entry_point, *shlex.split(command.partition("--rm etcd ")[2]))
        self.start_etcd(service)
        self.assertEqual("first\netcd\nsecond\ntwistedetcd\n", self.etcdctl(f"{login} get a z"))

    def test_data_without_users_is_taken_over_and_given_back(self) -> None:
        self.check_there_and_back(self.create_service("etcd"), "")

    def test_data_with_users_keeps_its_changed_password(self) -> None:
        service = self.create_service("etcd", ETCD_ROOT_PASSWORD="hunter2")
        setup = ("user add root:changed", "user grant-role root root", "auth enable")
        self.check_there_and_back(service, "--user=root:changed", *setup)

    def test_data_without_users_gets_the_password(self) -> None:
        service = self.create_service("etcd", ETCD_ROOT_PASSWORD="hunter2")
        self.check_there_and_back(service, "--user=root:hunter2")

    def test_both_password_variables_work_with_a_command_and_with_a_configuration_file(self) -> None:
        files = self.volume("files", 0o755)
        (files / "password").write_text("hunter2\n")
        (files / "etcd.yaml").write_text("name: m1\n")
        for name, value in (("ETCD_ROOT_PASSWORD", "hunter2"), ("ETCD_ROOT_PASSWORD_FILE", "/srv/password")):
            for flags in ([], ["--config-file=/srv/etcd.yaml"]):
                volume = self.volume(f"{name}{len(flags)}", 0o755, BITNAMI_USER)
                service = Sandbox(self.host, (0, 0), {name: value}, {BITNAMI: volume}, {"/srv": files})
                container = self.start(service, ["etcd", *flags])
                container.wait_for_probe(2379, "/readyz")
                self.assert_login_is_required()
                self.etcdctl("--user=root:hunter2 put a 1")
                container.stop()
                self.assertEqual(BITNAMI_USER[0], (volume / "data/member").stat().st_uid)

    def test_start_from_a_snapshot_prints_a_command_that_restores_it(self) -> None:
        snapshots = self.volume("snapshots", 0o755)
        container = self.start_etcd(self.create_service("old"))
        self.etcdctl("put first etcd")
        self.execute(Sandbox(self.host, mounts={"/srv": snapshots}), "etcdctl", "snapshot", "save", "/srv/db")
        container.stop()

        service = self.create_service("new", ETCD_START_FROM_SNAPSHOT="yes", ETCD_INIT_SNAPSHOT_FILENAME="db")
        service = replace(service, read_only_mounts={"/init-snapshot": snapshots})
        error = self.assertRaises(AssertionError, self.execute, service, *self.entry_point)
        [command] = re.findall("`(.*)`", str(error))
        self.execute(service, *self.entry_point, *shlex.split(command))
        self.start(service, self.entry_point).wait_for_probe(2379, "/readyz")
        self.assertEqual("first\netcd\n", self.etcdctl("get first"))
