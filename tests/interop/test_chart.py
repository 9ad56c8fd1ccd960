"""A Kubernetes API server accepts the Helm chart, and its pods form a cluster.  No kubelet is involved."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.interop.containers import DEPLOY, READY_SECONDS_MAX, Container, ContainerCase, Sandbox, require
from tests.interop.servers import Server, free_ports, if_long, our_server, run, wait_until
from tests.manual import manifests
from twistedetcd import __version__
from twistedetcd.pb.rpc_pb2 import RangeRequest

CHART = DEPLOY / "helm" / "twistedetcd"
RELEASE = ("etcd", str(CHART), "--namespace=store")
DOMAIN = "etcd-peers.store.svc.cluster.local"
SECURE = ("tls.clientSecret=client", "tls.peerSecret=peer", "console.enabled=true", "backup.claim=backups")
OTHER_VALUES = (
    *("replicas=5", "antiAffinity=required", "storage.className=fast", "networkPolicy.enabled=false"),
    *("backup.s3=s3://bucket/prefix", "backup.environmentSecret=aws", "extraArgs={--log-level=warn}"),
    *("image.pullSecrets={registry}", "nodeSelector.disk=ssd", "tolerations[0].operator=Exists"),
    *("podAnnotations.team=storage", "tls.clientSecret=client", "tls.clientCertAuth=false"),
)


def render(*values: str) -> str:
    """Return the chart's manifests for the given ``NAME=VALUE`` settings."""
    return run("helm", "template", *RELEASE, *(f"--set={value}" for value in values))


def pod_template(*values: str) -> dict[str, Any]:
    [template] = [
        one["spec"]["template"] for one in yaml.safe_load_all(render(*values)) if one["kind"] == "StatefulSet"
    ]
    return template


class VersionTests(SynchronousTestCase):
    def test_chart_has_the_version_of_the_package(self) -> None:
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((__version__, __version__), (chart["version"], chart["appVersion"]))


@if_long
class ValueTests(SynchronousTestCase):
    def setUp(self) -> None:
        require("helm")

    def test_invalid_values_are_refused_by_name(self) -> None:
        for values in (
            ["replicas=2"],
            ["replicas=6"],
            ["replicaCount=5"],
            ["replicas=null"],  # as `replicas:` in a file, which removes the default
            ["tls.clientCertAuth=null"],
            ["networkPolicy.enabled=null"],
            ["backup.keep=null"],
            ["storage.size=500m"],
            ["image.repository=twistedetcd:0.3.0"],
            ["backup.interval=5min"],
            ["backup.s3=/var/backups"],
            ["backup.s3=s3://bucket", "backup.claim=backups"],
        ):
            error = self.assertRaises(AssertionError, render, *values)
            name = values[0].partition("=")[0].rpartition(".")[2]
            self.assertIn(name, str(error).partition("Error:")[2])

    def test_release_name_must_suit_a_service_and_the_labels_of_its_pods(self) -> None:
        run("helm", "template", "a" * 52, str(CHART))
        for name in ("a" * 53, "my.etcd", "1etcd"):
            error = self.assertRaises(AssertionError, run, "helm", "template", name, str(CHART))
            self.assertIn("at most 52 letters", str(error))

    def test_annotations_and_node_selectors_become_strings(self) -> None:
        template = pod_template("podAnnotations.port=2381", "podAnnotations.team=a", "nodeSelector.ssd=true")
        self.assertEqual({"port": "2381", "team": "a"}, template["metadata"]["annotations"])
        self.assertEqual({"ssd": "true"}, template["spec"]["nodeSelector"])

    def test_empty_extra_arguments_add_nothing(self) -> None:
        for value in ("{}", "null"):
            self.assertEqual(pod_template(), pod_template(f"extraArgs={value}"))

    def test_scaling_restarts_no_pod(self) -> None:
        self.assertEqual(pod_template(), pod_template("replicas=5"))


@if_long
class APIServerTests(SynchronousTestCase):
    """Uses a kube-apiserver on the loopback interface, which stores its data in a member."""

    def setUp(self) -> None:
        require("helm", "kubectl", "kube-apiserver")
        self.store = our_server(self.mktemp())
        self.addCleanup(self.store.clean_up)
        self.store.start()
        self.home = Path(self.mktemp()).absolute()
        authority = Authority(self.home)
        cert, key = authority.issue("apiserver", ["127.0.0.1"])
        (self.home / "tokens").write_text("secret,admin,1,system:masters\n")
        [port] = free_ports(1)
        flags = {
            "etcd-servers": f"http://{self.store.endpoint}",
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "secure-port": port,
            "tls-cert-file": cert,
            "tls-private-key-file": key,
            "token-auth-file": "tokens",
            "service-account-issuer": "test",
            "service-account-key-file": key,
            "service-account-signing-key-file": key,
            "service-cluster-ip-range": "192.0.2.0/24",
        }
        command = ["kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())]
        apiserver = Server(self.home, command, port)
        self.addCleanup(apiserver.clean_up)
        apiserver.run()
        cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": authority.ca_file}
        settings = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "secret"}}],
            "contexts": [
                {"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "store"}}
            ],
            "current-context": "test",
        }
        (self.home / "kubeconfig").write_text(yaml.safe_dump(settings))
        self.kubeconfig = f"--kubeconfig={self.home / 'kubeconfig'}"

        def is_ready() -> bool:
            command = ["kubectl", self.kubeconfig, "get", "--raw=/readyz"]
            return subprocess.run(command, capture_output=True).returncode == 0

        wait_until(is_ready, "kube-apiserver", apiserver.log, READY_SECONDS_MAX, poll_seconds=1)
        self.kubectl("create", "namespace", "store")
        self.kubectl("label", "namespace", "store", "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("create", "serviceaccount", "default")

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", self.kubeconfig, f"--cache-dir={self.home}", "--warnings-as-errors", *arguments)

    def create(self, manifests: str, *flags: str) -> str:
        (self.home / "manifests.yaml").write_text(manifests)
        return self.kubectl(
            "create", "--validate=strict", f"--filename={self.home / 'manifests.yaml'}", *flags
        )

    def pod(self, name: str, *values: str) -> str:
        """Return the pod that the StatefulSet controller would create."""
        template = pod_template(*values)
        template["metadata"]["name"] = name
        template["spec"]["volumes"].append({"name": "data", "persistentVolumeClaim": {"claimName": name}})
        return yaml.safe_dump({"apiVersion": "v1", "kind": "Pod", **template})

    def test_chart_passes_a_strict_server_side_dry_run_in_a_restricted_namespace(self) -> None:
        for values in ((), SECURE, OTHER_VALUES):
            self.assertIn("statefulset.apps/etcd created", self.create(render(*values), "--dry-run=server"))
            self.create(self.pod("etcd-0", *values), "--dry-run=server")
        recovery_pod = yaml.safe_dump(manifests("kubernetes.md")[0])
        self.create(recovery_pod, "--dry-run=server")
        misspelled = render().replace("enableServiceLinks", "serviceLinks")
        error = self.assertRaises(AssertionError, self.create, misspelled, "--dry-run=server")
        self.assertIn("unknown field", str(error))
        stored = self.store.call("/etcdserverpb.KV/Range", RangeRequest(key=b"/registry/namespaces/store"))
        self.assertEqual(1, stored.count)

    def test_upgrade_refuses_to_scale_down_over_a_ready_member(self) -> None:
        def set_ready(status: str) -> None:
            patch = json.dumps({"status": {"conditions": [{"type": "Ready", "status": status}]}})
            self.kubectl("patch", "pod", "etcd-4", "--subresource=status", f"--patch={patch}")

        helm = ("helm", self.kubeconfig, "upgrade", "--install", *RELEASE)
        run(*helm, "--set=replicas=5")
        self.create(self.pod("etcd-4"))
        set_ready("True")
        run(*helm, "--set=replicas=5")
        error = self.assertRaises(AssertionError, run, *helm, "--set=replicas=3")
        self.assertIn("would stop the voter etcd-4", str(error))
        set_ready("False")
        run(*helm, "--set=replicas=3")
        self.assertEqual(
            "3", self.kubectl("get", "statefulset", "etcd", "--output=jsonpath={.spec.replicas}")
        )


@if_long
class PodTests(ContainerCase):
    """Runs the rendered pods from the image, with their own user, volumes and probes."""

    def setUp(self) -> None:
        require("helm")
        super().setUp()
        self.pods: dict[int, Container] = {}

    def install(self, *values: str) -> None:
        self.spec = pod_template(*values)["spec"]
        [self.container] = self.spec["containers"]
        self.group = self.spec["securityContext"]["fsGroup"]

    def mount_source(self, pod: str, name: str) -> Path:
        """Return a volume with the owner and modes that the kubelet would give it."""
        volume = next((one for one in self.spec["volumes"] if one["name"] == name), {})
        if secret := volume.get("secret"):
            path = self.home / secret["secretName"]
            if not path.exists():
                authority = Authority(self.volume(path.name, 0o755), "ca")
                authority.issue("tls", [f"*.{DOMAIN}", "127.0.0.1"])
                Path(authority.ca_file).rename(path / "ca.crt")
                for file in path.iterdir():
                    shutil.chown(file, group=self.group)
                    file.chmod(secret["defaultMode"])
            return path
        claim = volume.get("persistentVolumeClaim", {}).get("claimName", f"{name}-{pod}")
        path = self.volume(claim, 0o2775, (0, self.group))
        self.volume(f"{claim}/lost+found", 0o700)
        return path

    def sandbox(self, ordinal: int) -> tuple[Sandbox, str]:
        """Return the sandbox of a new pod, and its address."""
        name, (host, address) = f"etcd-{ordinal}", self.add_host()
        mounts = {
            one["mountPath"]: self.mount_source(name, one["name"]) for one in self.container["volumeMounts"]
        }
        [variable] = self.container["env"]
        self.assertEqual("metadata.name", variable["valueFrom"]["fieldRef"]["fieldPath"])
        user = (self.spec["securityContext"]["runAsUser"], self.group)
        return Sandbox(host, user, {variable["name"]: name}, mounts), address

    def create(self, *ordinals: int) -> None:
        """Start pods at new addresses, which are published only after they have begun to wait."""
        addresses = {}
        for ordinal in ordinals:
            sandbox, addresses[f"etcd-{ordinal}.{DOMAIN}"] = self.sandbox(ordinal)
            command = [
                re.sub(r"\$\((\w+)\)", lambda name, values=sandbox.environment: values[name[1]], word)
                for word in self.container["command"]
            ]
            self.pods[ordinal] = self.start(sandbox, command)
        for pod in map(self.pods.get, ordinals):
            wait_until(
                lambda pod=pod: re.search("waiting to|became pre-candidate", pod.log.read_text()),
                "the member to start",
                pod.log,
                READY_SECONDS_MAX,
            )
        self.publish(addresses)

    def wait_until_ready(self) -> None:
        for pod in self.pods.values():
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                pod.wait_for_probe(**self.container[probe]["httpGet"])

    def lose_volume(self, ordinal: int) -> None:
        self.pods.pop(ordinal).stop(signal.SIGKILL)
        shutil.rmtree(self.home / f"data-etcd-{ordinal}")

    def etcdctl(self, ordinal: int, *arguments: str) -> str:
        sandbox, directory = self.pods[ordinal].sandbox, "/etc/etcd/client"
        flags = ["--command-timeout=60s", "--dial-timeout=60s"]
        if directory in sandbox.mounts:
            flags += [
                f"--cacert={directory}/ca.crt",
                f"--cert={directory}/tls.crt",
                f"--key={directory}/tls.key",
            ]
            flags += ["--endpoints=https://127.0.0.1:2379"]
        return self.execute(sandbox, "etcdctl", *flags, *arguments)

    def voters(self) -> dict[str, int]:
        members = json.loads(self.etcdctl(1, "member", "list", "--write-out=json"))["members"]
        return {member["name"]: member["ID"] for member in members if not member.get("isLearner")}

    def test_pods_form_a_cluster_scale_to_five_and_replace_a_lost_volume(self) -> None:
        self.install()
        self.create(0)
        self.assertFalse(self.pods[0].passes(**self.container["readinessProbe"]["httpGet"]))
        self.assertEqual(0, self.pods[0].stop())  # PID 1 ignores a signal that has no handler
        self.create(0, 1, 2)
        self.wait_until_ready()
        self.etcdctl(0, "put", "key", "value")

        self.install("replicas=5")
        self.create(3, 4)
        self.wait_until_ready()
        before = self.voters()
        self.assertEqual([f"etcd-{ordinal}" for ordinal in range(5)], sorted(before))

        self.lose_volume(0)
        self.create(0)
        self.wait_until_ready()
        after = self.voters()
        self.assertEqual({"etcd-0"}, {name for name in before if before[name] != after[name]})
        self.assertEqual("key\nvalue\n", self.etcdctl(0, "get", "key", "--consistency=s"))

        # All pods are lost at once, and return at other addresses.
        for pod in self.pods.values():
            pod.stop(signal.SIGKILL)
        self.create(*self.pods)
        self.wait_until_ready()
        self.assertEqual(after, self.voters())

    def test_pods_with_tls_share_a_backup_volume_from_which_one_seed_restores_the_cluster(self) -> None:
        self.install(*SECURE)
        self.create(0, 1, 2)
        self.wait_until_ready()
        self.etcdctl(0, "put", "key", "value")
        for ordinal in self.pods:
            self.etcdctl(ordinal, "backup", "now")
        for ordinal in range(3):
            self.lose_volume(ordinal)

        sandbox, _ = self.sandbox(0)
        self.execute(sandbox, "etcdutl", "backup", "verify", "/backups", "--max-age=10m")
        listing = self.execute(sandbox, "etcdutl", "backup", "list", "/backups", "--write-out=json")
        [timeline] = {f"--timeline={row['timeline']}" for row in json.loads(listing) if row["recommended"]}
        url = f"https://etcd-0.{DOMAIN}:2380"
        self.execute(
            sandbox,
            *("etcdutl", "backup", "restore", "/backups", timeline, "--data-dir=/var/lib/etcd/data"),
            *("--name=etcd-0", f"--initial-cluster=etcd-0={url}", f"--initial-advertise-peer-urls={url}"),
            *("--bump-revision=1000000000", "--mark-compacted"),
        )
        self.create(0, 1, 2)
        self.wait_until_ready()
        self.assertEqual(3, len(self.voters()))
        self.assertEqual("key\nvalue\n", self.etcdctl(2, "get", "key"))
