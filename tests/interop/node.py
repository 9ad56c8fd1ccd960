"""The parts of Kubernetes that the tests imitate: scheduler, volume provisioner, kubelet and DNS."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any
from urllib.error import HTTPError

from tests.interop.control_plane import ControlPlane
from tests.interop.pod_network import PodNetwork
from tests.interop.pods import Pod

NAME = "node"
SYNC_SECONDS = 0.5
THREADS_MAX = 64
GONE = (404, 409)  # the object was deleted, or replaced by another of its name


class Node:
    """
    Runs all pods of the control plane's namespace, from its construction until `close`.

    Args:
        control_plane: The source of pods, claims and endpoints.
        home: An existing directory for volumes and logs.
        images: The source tree of each image.

    Attributes:
        history: All pods that were ever started, in that order.
        after_stop: Called with each deleted pod once it has exited.  Until it returns, the pod keeps its
            name, no other pod starts, and DNS does not change.
    """

    def __init__(self, control_plane: ControlPlane, home: Path, images: Mapping[str, Path]) -> None:
        self._api, self._home, self._images = control_plane, home, images
        control_plane.create(f"{{apiVersion: v1, kind: Node, metadata: {{name: {NAME}}}}}")
        self.network = PodNetwork()
        self.history: list[Pod] = []
        self.after_stop: Callable[[Pod], None] = lambda pod: None
        self._running: dict[Pod, Future[None]] = {}
        self._closed = Event()
        self._threads = ThreadPoolExecutor(THREADS_MAX)
        self._loop = self._threads.submit(self._run)

    @property
    def pods(self) -> dict[str, Pod]:
        """The current pods by name; raises any error that has stopped the node."""
        if self._loop.done():
            self._loop.result()
        return {pod.name: pod for pod in self._running.copy()}

    def close(self) -> None:
        """Kill all pods."""
        self._closed.set()
        try:
            self._loop.result()
        finally:
            for pod in self._running:
                pod.stop(0)
            self._threads.shutdown()
            self.network.close()

    def _run(self) -> None:
        while not self._closed.wait(SYNC_SECONDS):
            manifests = {one["metadata"]["uid"]: one for one in self._api.request("GET", "pods")["items"]}
            self._stop_deleted_pods(manifests)
            for uid in manifests.keys() - {pod.uid for pod in self.history}:
                self._start(manifests[uid])
            self.network.publish(self._dns_records())
            for task in self._running.values():
                if task.done():
                    task.result()

    def _stop_deleted_pods(self, manifests: Mapping[str, Any]) -> None:
        grace_seconds = {}
        for pod in self._running:
            if pod.uid not in manifests:  # deleted by force
                grace_seconds[pod] = 0
            elif "deletionTimestamp" in (metadata := manifests[pod.uid]["metadata"]):
                grace_seconds[pod] = metadata["deletionGracePeriodSeconds"]
        list(self._threads.map(Pod.stop, grace_seconds, grace_seconds.values()))
        for pod in grace_seconds:
            self._running.pop(pod).result()
            self.after_stop(pod)
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod.uid}}
            self._change("DELETE", f"pods/{pod.name}", options)

    def _start(self, manifest: dict[str, Any]) -> None:
        """Bind a pod and start it, unless it must wait for a claim."""
        metadata, volumes = manifest["metadata"], self._provision()
        claims = [one.get("persistentVolumeClaim") for one in manifest["spec"].get("volumes", ())]
        if any(claim["claimName"] not in volumes for claim in claims if claim):
            return
        binding = {"metadata": {"name": metadata["name"], "uid": metadata["uid"]}, "target": {"name": NAME}}
        is_bound = "nodeName" in manifest["spec"]
        if is_bound or self._change("POST", f"pods/{metadata['name']}/binding", binding):
            home = self._home / f"{metadata['name']}-{metadata['uid']}"
            pod = Pod(manifest, self._api, self.network, home, {**self._images, **volumes})
            self.history.append(pod)
            self._running[pod] = self._threads.submit(pod.run)

    def _provision(self) -> dict[str, Path]:
        """Return the volume of each usable claim.  A new claim of an old name gets an empty one."""
        volumes = {}
        for claim in self._api.request("GET", "persistentvolumeclaims")["items"]:
            if "deletionTimestamp" not in claim["metadata"]:
                volumes[claim["metadata"]["name"]] = path = self._home / claim["metadata"]["uid"]
                (path / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
        return volumes

    def _dns_records(self) -> dict[str, str]:
        """Return an address for each service and each of its named pods.  There are no virtual addresses."""
        records = {}
        for group in self._api.request("GET", "endpointslices", group="apis/discovery.k8s.io/v1")["items"]:
            service = group["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in group["endpoints"] or ():
                if endpoint["conditions"]["ready"]:
                    [records[service]] = endpoint["addresses"]
                    if "hostname" in endpoint:
                        records[f"{endpoint['hostname']}.{service}"] = records[service]
        return records

    def _change(self, method: str, resource: str, body: Any) -> bool:
        """Return whether the pod still existed."""
        try:
            self._api.request(method, resource, body)
        except HTTPError as error:
            if error.code not in GONE:
                raise
            return False
        return True
