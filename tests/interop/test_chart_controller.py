"""
Helm installs the chart, and kube-controller-manager manages its pods, which run as processes.

No kubelet is involved: `tests.interop.node` takes its place.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
from base64 import b64encode
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.certificates import Authority
from tests.interop.containers import DEPLOY, READY_SECONDS_MAX, require
from tests.interop.control_plane import ControlPlane
from tests.interop.fork_server import ROOT
from tests.interop.node import Node
from tests.interop.pod_network import DOMAIN
from tests.interop.servers import if_long, run, wait_until
from tests.interop.test_doc_procedures import steps_of
from tests.interop.test_upgrade import FOURTH_RELEASE, unpack_release
from twistedetcd import __version__

CHART = DEPLOY / "helm" / "twistedetcd"
IMAGE, OLD_IMAGE = f"twistedetcd:{__version__}", "twistedetcd:0.3.0"
MEMBERS = ("etcd-0", "etcd-1", "etcd-2")
WAIT_SECONDS_MAX = 600.0
RESTARTS_MAX = 10
DNS_LAG_SECONDS = 30.0  # how long CoreDNS caches a record in a kubeadm cluster
NO_DNS_CACHE = "dnsCacheSeconds=0"  # for tests in which DNS does not lag
PUT_SECONDS_MAX = 8.0
PAUSE_SECONDS = 0.1
LOG_CHARACTERS_MAX = 3000
BACKUP_CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
"""


class Load:
    """One client per member, each of which keeps putting new keys through that member's current pod."""

    def __init__(self, node: Node) -> None:
        self.acknowledged: list[str] = []
        self._node = node
        self._stopped = Event()
        self._threads = ThreadPoolExecutor(len(MEMBERS))
        self._writers = [self._threads.submit(self._write, name) for name in MEMBERS]

    def _write(self, name: str) -> None:
        for number in count():
            if self._stopped.wait(PAUSE_SECONDS):
                return
            if pod := self._node.pods.get(name):
                key = f"load/{name}/{number}"
                body = json.dumps({"key": b64encode(key.encode()).decode()}).encode()
                if self._node.network.fetch(f"http://{pod.address}:2379/v3/kv/put", PUT_SECONDS_MAX, body):
                    self.acknowledged.append(key)

    def wait_for_more(self) -> None:
        """Wait for more puts than can be in flight now."""
        goal = len(self.acknowledged) + 3 * len(MEMBERS)
        wait_until(lambda: len(self.acknowledged) >= goal, "a quorum", seconds_max=READY_SECONDS_MAX)

    def stop(self) -> None:
        self._stopped.set()
        self._threads.shutdown()
        for writer in self._writers:
            writer.result()


@if_long
class ControllerTests(SynchronousTestCase):
    def setUp(self) -> None:
        require("kube-controller-manager", "bwrap", "ip")
        if os.geteuid() != 0:
            raise SkipTest("needs root, to create network namespaces")
        self.api = ControlPlane(self)
        self.api.start_controllers()
        self.home = Path(self.mktemp()).absolute()
        self.home.mkdir()
        self.addCleanup(shutil.rmtree, self.home)
        self.node = Node(self.api, self.home, {IMAGE: ROOT, OLD_IMAGE: self.home / "old"})
        self.addCleanup(self.node.close)

    def install_old_release(self, *values: str) -> None:
        """Install 0.3.0, from the git history."""
        old = unpack_release(self.home / "old", FOURTH_RELEASE, "deploy/helm")
        run(sys.executable, "-m", "compileall", "-q", str(old))  # a pod cannot write the bytecode
        self.deploy("install", *values, chart=old / CHART.relative_to(ROOT))

    def deploy(self, command: str, *values: str, chart: Path = CHART) -> None:
        """Run ``helm install`` or ``helm upgrade`` with ``NAME=VALUE`` settings, and wait for the pods."""
        self.api.helm(*command.split(), "etcd", str(chart), *(f"--set={value}" for value in values))
        self.wait_for_rollout()

    def wait_for_rollout(self) -> None:
        """Wait until all pods are up to date and ready."""

        def is_complete() -> bool:
            pods = self.node.pods
            found = self.api.request("GET", "statefulsets/etcd", group="apis/apps/v1")
            size, status = found["spec"]["replicas"], found["status"]
            members = [pods.get(f"etcd-{ordinal}") for ordinal in range(size)]
            assert all(pod.restarts < RESTARTS_MAX for pod in members if pod), "a member keeps exiting"
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and status.get("updatedReplicas") == status.get("readyReplicas") == size
                and all(pod and pod.ready for pod in members)
            )

        self.wait_until(is_complete, "the rollout")

    def wait_until(self, condition: Callable[[], bool], description: str) -> None:
        """Poll a condition; a failure shows the end of each pod's log."""
        try:
            wait_until(condition, description, seconds_max=WAIT_SECONDS_MAX, poll_seconds=0.5)
        except AssertionError as error:
            for pod in self.node.history:
                error.add_note(f"{pod.name} at {pod.address}: {pod.log.read_text()[-LOG_CHARACTERS_MAX:]}")
            raise

    def lose_volumes(self, *names: str) -> None:
        """Kill pods and delete their claims, and wait until their successors have started."""
        old = {self.node.pods[name] for name in names}
        self.api.kubectl("delete", "pvc", "--wait=false", *(f"data-{name}" for name in names))
        self.api.kubectl("delete", "pod", "--force", "--wait=false", *names)
        self.wait_until(lambda: old.isdisjoint(self.node.pods.values()), "the pods to stop")
        self.wait_until(lambda: set(names) <= set(self.node.pods), "new pods")

    def restart_without(self, names: Sequence[str], value: str) -> None:
        """Stop all members, delete the claims of some, and start them with a changed value."""
        self.api.kubectl("delete", "statefulset", "etcd", "--cascade=foreground")
        for name in names:
            self.api.kubectl("delete", "pvc", f"data-{name}")
        self.deploy("upgrade --reuse-values", value)

    def follow(self, command: str) -> None:
        """Run a command line of the manual."""
        match shlex.split(command):
            case ["kubectl", "exec", name, "--", *words]:
                self.wait_until(lambda: name in self.node.pods, f"the pod {name}")
                self.node.pods[name].execute(*words)
            case ["kubectl", *words]:
                self.api.kubectl(*words)
            case ["helm", *words]:
                self.api.helm(*(str(CHART) if word == "CHART" else word for word in words))
            case _:
                self.fail(f"unknown command: {command}")

    def write(self) -> Load:
        load = Load(self.node)
        self.addCleanup(load.stop)
        load.wait_for_more()
        return load

    def etcdctl(self, name: str, *arguments: str) -> str:
        return self.node.pods[name].execute(
            "etcdctl", "--command-timeout=60s", "--dial-timeout=60s", *arguments
        )

    def voters(self, *flags: str) -> dict[str, int]:
        members = json.loads(self.etcdctl("etcd-0", "member", "list", "--write-out=json", *flags))["members"]
        return {member["name"]: member["ID"] for member in members if not member.get("isLearner")}

    def remove_member(self, name: str, *flags: str) -> None:
        """Remove a member, which is refused until the others have been connected for some seconds."""
        member_id = f"{self.voters(*flags)[name]:x}"

        def is_removed() -> bool:
            try:
                self.etcdctl("etcd-0", "member", "remove", member_id, *flags)
            except AssertionError as error:
                if "unhealthy cluster" not in str(error):
                    raise
                return False
            return True

        self.wait_until(is_removed, f"the removal of {name}")

    def assert_all_members_have(self, keys: list[str], *flags: str) -> None:
        self.assertEqual(set(MEMBERS), set(self.voters(*flags)))
        for name in MEMBERS:
            stored = self.etcdctl(name, "get", "load/", "--prefix", "--keys-only", *flags).split()
            self.assertEqual(set(), set(keys) - set(stored), name)

    def test_upgrade_from_0_3_0_keeps_the_quorum_and_all_writes_although_dns_lags(self) -> None:
        self.install_old_release()
        before, load = self.voters(), self.write()
        self.node.network.dns_lag_seconds = DNS_LAG_SECONDS
        # The node stands still during this call, so neither a new pod nor DNS can bring a lost quorum back.
        self.node.after_stop = lambda pod: load.wait_for_more()
        self.deploy("upgrade --reuse-values")
        load.wait_for_more()
        load.stop()
        self.assertEqual(
            [(OLD_IMAGE, 0)] * 3 + [(IMAGE, 0)] * 3, [(pod.image, pod.restarts) for pod in self.node.history]
        )
        self.assertEqual(before, self.voters())
        self.assert_all_members_have(load.acknowledged)

    def test_cluster_with_backups_survives_each_emergency_of_the_manual(self) -> None:
        """One lost volume, all volumes lost, a lost quorum, and the return to an earlier state."""
        self.api.create(BACKUP_CLAIM)
        self.deploy("install", "backup.claim=backups", NO_DNS_CACHE)
        before, load = self.voters(), self.write()

        self.node.after_stop = lambda pod: load.wait_for_more()
        self.lose_volumes("etcd-0")
        self.wait_for_rollout()
        load.stop()
        after = self.voters()
        self.assertEqual({"etcd-0"}, {name for name in MEMBERS if before[name] != after[name]})
        self.assert_all_members_have(load.acknowledged)

        self.node.after_stop = lambda pod: None
        self.etcdctl("etcd-1", "backup", "now")  # a backup may lack the last seconds
        self.lose_volumes(*MEMBERS)
        self.wait_for_rollout()
        self.assert_all_members_have(load.acknowledged)

        self.lose_volumes("etcd-1", "etcd-2")
        for command, _ in steps_of("emergencies.md", "On Kubernetes"):
            self.follow(command)
        self.wait_for_rollout()
        self.assert_all_members_have(load.acknowledged)

        put = json.loads(self.etcdctl("etcd-0", "put", "load/last", "value", "--write-out=json"))
        self.etcdctl("etcd-0", "del", "load/", "--prefix")
        self.etcdctl("etcd-0", "backup", "now")
        self.restart_without(MEMBERS, f"backup.restoreIfEmpty={put['header']['revision']}")
        self.assert_all_members_have([*load.acknowledged, "load/last"])

    def test_one_replica_with_a_root_password_grows_to_three_and_adds_peer_tls(self) -> None:
        root = "--user=root:pa$$word"
        self.api.kubectl("create", "secret", "generic", "root", "--from-literal=password=pa$$word")
        self.deploy("install", "replicas=1", "auth.rootPasswordSecret=root", NO_DNS_CACHE)
        error = self.assertRaises(AssertionError, self.etcdctl, "etcd-0", "put", "load/1", "value")
        self.assertIn("user name is empty", str(error))
        self.etcdctl("etcd-0", root, "put", "load/1", "value")

        self.restart_without((), "replicas=3")
        self.assert_all_members_have(["load/1"], root)

        authority = Authority(self.home / "peer")
        cert, key = authority.issue("peer", [f"*.etcd-peers.{DOMAIN}"])
        files = {"tls.crt": cert, "tls.key": key, "ca.crt": authority.ca_file}
        self.api.kubectl(
            "create", "secret", "generic", "peer", *(f"--from-file={name}={files[name]}" for name in files)
        )
        for name in MEMBERS[1:]:
            self.remove_member(name, root)
        url = f"https://etcd-0.etcd-peers.{DOMAIN}:2380"
        self.etcdctl(
            "etcd-0", root, "member", "update", f"{self.voters(root)['etcd-0']:x}", f"--peer-urls={url}"
        )
        self.restart_without(MEMBERS[1:], "tls.peerSecret=peer")
        self.assert_all_members_have(["load/1"], root)
        listing = self.etcdctl("etcd-0", root, "member", "list")
        self.assertEqual(["https"] * 3, re.findall(r"(\w+)://\S+:2380", listing))
