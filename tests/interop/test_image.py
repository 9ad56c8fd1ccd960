"""The image of deploy/Dockerfile replaces etcd's, and the earlier example's."""

from __future__ import annotations

import json
import os
import signal
from dataclasses import replace
from pathlib import Path

import yaml
from twisted.trial.unittest import SkipTest

from tests.interop.containers import DEPLOY, ContainerCase, Sandbox, require
from tests.interop.servers import reference_etcd, reference_series, run
from tests.manual import manifests
from tests.tiers import if_long

DATA = "/var/lib/etcd"
PKI = "/etc/kubernetes/pki/etcd"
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
            environment = {"ETCD_DATA_DIR": f"{DATA}/other", "ETCD_BACKEND": backend}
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
            sandbox = Sandbox(host, environment={"ETCD_NAME": "m1"}, mounts={DATA: volume})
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
