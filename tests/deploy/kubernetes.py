"""A test case that installs the chart on a Kubernetes node."""

import json
import shlex
from pathlib import Path
from typing import Any

from tests.certificates import Authority
from tests.deploy import artifacts
from tests.deploy.load import Load
from tests.deploy.sandbox import Sandbox, SandboxCase, eventually
from tests.interop.containers import DEPLOY
from tests.interop.fork_server import ROOT
from tests.interop.procedures import OMITTED, steps_of
from tests.interop.releases import RELEASES
from tests.interop.servers import script

CHART = DEPLOY / "helm" / "twistedetcd"
MEMBERS = ("etcd-0", "etcd-1", "etcd-2")
SERVICE = "etcd.store.svc.cluster.local"
POD_NAMES = "*.etcd-peers.store.svc.cluster.local"
PASSWORD = "$ecret\\n'%s"
"""It would not survive a shell, `printf` or Kubernetes expanding it."""
LOGIN = (f"--user=root:{PASSWORD}",)
TLS = (
    "--endpoints=https://127.0.0.1:2379",
    "--cacert=/etc/etcd/client/ca.crt",
    "--cert=/etc/etcd/client/tls.crt",
    "--key=/etc/etcd/client/tls.key",
)
SECURE = (
    *("tls.clientSecret=client", "tls.peerSecret=peer"),
    *("auth.rootPasswordSecret=root", "backup.claim=backups"),
)
BACKUP_CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
"""


class KubernetesCase(SandboxCase):
    """
    The node has the secrets that `SECURE` names.

    Attributes:
        etcdctl_flags: What `etcdctl` needs to reach the installed cluster.
    """

    etcdctl_flags: tuple[str, ...] = ()

    def images(self) -> list[Path]:
        return [artifacts.pause_image(), artifacts.image()]

    def create_sandbox(self) -> Sandbox:
        return Sandbox(
            artifacts.SCRIPTS / "node.sh", script("etcd"), *self.images(), programs=artifacts.kubernetes()
        )

    def set_up_sandbox(self) -> None:
        (self.sandbox.home / "deploy").symlink_to(DEPLOY)  # for the manual's commands
        self.kubectl("create", "secret", "generic", "root", f"--from-literal=password={PASSWORD}")
        for name, hosts in (("peer", [POD_NAMES]), ("client", [POD_NAMES, "127.0.0.1", SERVICE])):
            authority = Authority(self.sandbox.home / name, "ca")
            cert, key = authority.issue(name, hosts, days=365)
            files = (f"tls.crt={cert}", f"tls.key={key}", f"ca.crt={authority.ca_file}")
            self.kubectl("create", "secret", "generic", name, *(f"--from-file={file}" for file in files))

    def logs(self) -> str:
        commands = """
            kubectl get pods,pvc --output=wide; kubectl get events | tail -n 30
            for pod in $(kubectl get pods --output=name); do echo $pod; kubectl logs --tail=30 $pod; done
        """
        return self.sandbox.run("sh", "-c", f"exec 2>&1; {commands} true")

    def kubectl(self, *arguments: str) -> str:
        return self.sandbox.run("kubectl", *arguments)

    def create_backup_claim(self) -> None:
        self.sandbox.run("kubectl", "create", "--filename=-", stdin=BACKUP_CLAIM)

    def deploy(self, command: str, *values: str, chart: Path = CHART) -> None:
        """Run ``helm install`` or ``helm upgrade`` with ``NAME=VALUE`` settings, and wait for the pods."""
        self.sandbox.run("helm", *command.split(), "etcd", chart, *(f"--set={value}" for value in values))
        self.wait_for_rollout()

    def follow(self, page: str, heading: str) -> None:
        """Run a section's commands, and check the output that it shows."""
        for command, expected in steps_of(page, heading):
            words = [str(CHART) if word == "CHART" else word for word in shlex.split(command)]
            if words[:2] == ["kubectl", "exec"]:  # a person would see that the pod is still starting
                self.kubectl("wait", "--for=condition=Ready", f"pod/{words[2]}", "--timeout=5m")
            output = self.sandbox.run(*words)
            if expected not in ("", OMITTED):
                self.assertEqual(expected, output)

    def pods(self) -> dict[str, Any]:
        found = json.loads(self.kubectl("get", "pods", "--output=json"))["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def ready_pods(self) -> set[str]:
        return {
            name
            for name, pod in self.pods().items()
            for condition in pod["status"].get("conditions", ())
            if (condition["type"], condition["status"]) == ("Ready", "True")
            and "deletionTimestamp" not in pod["metadata"]
        }

    def wait_for_rollout(self) -> None:
        """Wait until all pods are up to date and ready."""

        def is_complete() -> bool:
            found = json.loads(self.kubectl("get", "statefulset", "etcd", "--output=json"))
            size, status = found["spec"]["replicas"], found["status"]
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and status.get("updatedReplicas") == status.get("readyReplicas") == size
                and len(self.ready_pods()) == size  # the status may be older than a deletion
            )

        eventually(is_complete, "the rollout")

    def lose_pods(self, *names: str) -> None:
        """Delete pods with the shortest grace period, and wait until they are gone."""

        def uids() -> set[str]:
            return {pod["metadata"]["uid"] for name, pod in self.pods().items() if name in names}

        lost = uids()
        # kubectl watches the name, so it waits forever if the pod is replaced before that watch begins.
        self.kubectl("delete", "pod", "--now", "--wait=false", *names)
        eventually(lambda: lost.isdisjoint(uids()), "the deletion of the pods")

    def lose_claims(self, *names: str) -> None:
        self.kubectl("delete", "pvc", "--wait=false", *(f"data-{name}" for name in names))
        self.lose_pods(*names)

    def restart_without(self, names: tuple[str, ...], value: str) -> None:
        """Stop all members, delete the claims of some, and start them with a changed value."""
        self.kubectl("delete", "statefulset", "etcd", "--cascade=foreground")
        for name in names:
            self.kubectl("delete", "pvc", f"data-{name}")
        self.deploy("upgrade --reuse-values", value)

    def etcdctl(self, *arguments: str, pod: str = "etcd-0") -> str:
        flags = ("--command-timeout=60s", "--dial-timeout=60s", *self.etcdctl_flags)
        return self.kubectl("exec", pod, "--", "etcdctl", *flags, *arguments)

    def voters(self) -> dict[str, int]:
        members = json.loads(self.etcdctl("member", "list", "--write-out=json"))["members"]
        return {member["name"]: member["ID"] for member in members if not member.get("isLearner")}

    def start_load(self) -> Load:
        """Start writing through the service of a cluster with the `SECURE` values."""
        load = Load(self.sandbox, f"https://{SERVICE}:2379", self.sandbox.home / "client", PASSWORD)
        self.addCleanup(load.stop)
        load.wait_for_more()
        return load

    def assert_all_members_have(self, keys: list[str], members: tuple[str, ...] = MEMBERS) -> None:
        self.assertEqual(set(members), set(self.voters()))
        for name in members:
            stored = self.etcdctl("get", "load/", "--prefix", "--keys-only", pod=name).split()
            self.assertEqual(set(), set(keys) - set(stored), name)


class InstallingCase(KubernetesCase):
    """Each test installs a cluster of its own.  The node has the last release's image too."""

    def images(self) -> list[Path]:
        return [*super().images(), artifacts.release(RELEASES[-1]) / "image.tar"]

    def setUp(self) -> None:
        super().setUp()
        self.sandbox.run("helm", "uninstall", "etcd", "--ignore-not-found")
        self.kubectl("delete", "pods,pvc", "--all")

    def install_last_release(self, *values: str) -> None:
        chart = artifacts.release(RELEASES[-1]) / "source" / CHART.relative_to(ROOT)
        self.deploy("install", *values, f"image.repository={artifacts.RELEASED_REPOSITORY}", chart=chart)
