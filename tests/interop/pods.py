"""
Run a pod's specification as processes, as a kubelet and a container runtime would.

bubblewrap gives each container its user, its volumes and a read-only root file system.  An image is a
source tree of this project, which this environment's Python runs.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import reduce
from pathlib import Path
from threading import Event, Lock
from typing import Any
from urllib.error import HTTPError

from tests.interop.control_plane import ControlPlane
from tests.interop.pod_network import DOMAIN, PodNetwork
from tests.interop.servers import run, script

RESTART_SECONDS = 2.0  # a kubelet's back-off grows from 10 seconds
POLL_SECONDS = 0.2
SYSTEM = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, Path(sys.prefix).resolve())


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Replace ``$(NAME)`` as Kubernetes does: ``$$`` is an escape, and an unknown name stays."""
    return re.sub(r"\$\$|\$\((\w+)\)", lambda one: variables.get(one[1], one[0]) if one[1] else "$", text)


class Pod:
    """
    A pod on the node.  It has one container, with either a readiness probe or no probes.

    Args:
        manifest: Its object in the API.
        control_plane: Has its secrets, and receives its status.
        network: The network that it joins.
        home: A new directory for its log and its temporary volumes.
        sources: The directory of each image and claim, by name.

    Attributes:
        restarts: How often its container was started again.
    """

    def __init__(
        self,
        manifest: dict[str, Any],
        control_plane: ControlPlane,
        network: PodNetwork,
        home: Path,
        sources: Mapping[str, Path],
    ) -> None:
        self.name, self.uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        self._spec = spec = manifest["spec"]
        [self._container] = spec["containers"]
        unsupported = {"initContainers", "lifecycle"} & {*spec, *self._container}
        assert spec["restartPolicy"] == "Always" and not unsupported, f"not implemented: {spec}"
        self.image = self._container["image"]
        self._api, self._network, self._home, self._sources = control_plane, network, home, sources
        self.log = home / "log"
        home.mkdir()
        self.log.touch()
        hostname = spec.get("hostname", self.name)
        names = [f"{hostname}.{spec['subdomain']}.{DOMAIN}"] if "subdomain" in spec else []
        self._host, self.address = network.attach(home / "etc", [*names, hostname])
        self._manifest = {**manifest, "status": {"podIP": self.address}}
        self._volumes = {volume["name"]: self._prepare(volume) for volume in spec.get("volumes", ())}
        self._variables = self._environment()
        self.restarts = 0
        self.ready = False
        self._process: subprocess.Popen[bytes] | None = None
        self._stopping = Event()
        self._starting = Lock()  # no container starts once `_stopping` is set

    def run(self) -> None:
        """Run the container, and restart it whenever it exits, until `stop` is called."""
        words = (*self._container["command"], *self._container.get("args", ()))
        command = self._wrap([expand(word, self._variables) for word in words])
        while True:
            with self._starting, self.log.open("ab") as log:
                if self._stopping.is_set():
                    return
                self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            self._probe_until_exit(self._process)
            if not self._stopping.wait(RESTART_SECONDS):
                self.restarts += 1

    def stop(self, grace_seconds: float) -> None:
        """Terminate the container, and kill it after the grace period."""
        with self._starting:
            self._stopping.set()
        self._terminate(grace_seconds)

    def execute(self, *command: str) -> str:
        """Run a command that must succeed, as ``kubectl exec`` does, and return its output."""
        return run(*self._wrap(command))

    # The life of a container.

    def _probe_until_exit(self, process: subprocess.Popen[bytes]) -> None:
        probes = {name.removesuffix("Probe"): one for name, one in self._container.items() if "Probe" in name}
        due = {kind: time.monotonic() + probes[kind].get("initialDelaySeconds", 0) for kind in probes}
        failures = dict.fromkeys(probes, 0)
        self._report(ready=not probes)
        while process.poll() is None:
            # The startup probe holds back the others until it has succeeded once.
            for kind in ["startup"] if "startup" in due else list(due):
                if time.monotonic() < due[kind]:
                    continue
                due[kind] = time.monotonic() + probes[kind]["periodSeconds"]
                failures[kind] = 0 if self._passes(probes[kind]) else failures[kind] + 1
                passed, failed = not failures[kind], failures[kind] >= probes[kind]["failureThreshold"]
                if kind == "readiness":
                    if failed if self.ready else passed:
                        self._report(ready=passed)
                elif failed:
                    self._terminate(self._spec["terminationGracePeriodSeconds"])
                elif kind == "startup" and passed:
                    del due[kind]
            time.sleep(POLL_SECONDS)
        self._report(ready=False)

    def _passes(self, probe: dict[str, Any]) -> bool:
        if "exec" in probe:
            words = [expand(word, {}) for word in probe["exec"]["command"]]
            command = self._wrap(["timeout", str(probe["timeoutSeconds"]), *words])
            with self.log.open("ab") as log:
                return subprocess.call(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log) == 0
        url = "http://{}:{port}{path}".format(self.address, **probe["httpGet"])
        return self._network.fetch(url, probe["timeoutSeconds"]) is not None

    def _terminate(self, grace_seconds: float) -> None:
        number, seconds = (signal.SIGTERM, grace_seconds) if grace_seconds else (signal.SIGKILL, POLL_SECONDS)
        while (process := self._process) and process.poll() is None:
            # bubblewrap does not pass signals on to its child, which is PID 1 of the container.
            with suppress(FileNotFoundError, ProcessLookupError):
                for child in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
                    os.kill(int(child), number)
            with suppress(subprocess.TimeoutExpired):
                process.wait(seconds)
                return
            number, seconds = signal.SIGKILL, POLL_SECONDS

    def _report(self, ready: bool) -> None:
        self.ready = ready
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
        status = {"phase": "Running", "conditions": [condition], "podIPs": [{"ip": self.address}]}
        patch = {"metadata": {"uid": self.uid}, "status": {**status, "podIP": self.address}}
        try:
            self._api.request("PATCH", f"pods/{self.name}/status", patch)
        except HTTPError:
            # The object may be gone, or belong to the pod's successor.
            if self.uid in {one["metadata"]["uid"] for one in self._api.request("GET", "pods")["items"]}:
                raise

    # What a container sees.

    def _secret(self, name: str) -> dict[str, bytes]:
        data = self._api.request("GET", f"secrets/{name}")["data"]
        return {key: b64decode(value) for key, value in data.items()}

    def _environment(self) -> dict[str, str]:
        variables = {}
        for source in self._container.get("envFrom", ()):
            variables |= {key: one.decode() for key, one in self._secret(source["secretRef"]["name"]).items()}
        for variable in self._container.get("env", ()):
            match variable.get("valueFrom"):
                case None:
                    value = expand(variable.get("value", ""), variables)
                case {"fieldRef": {"fieldPath": path}}:
                    value = reduce(dict.__getitem__, path.split("."), self._manifest)
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self._secret(name)[key].decode()
                case _:
                    raise AssertionError(f"this kind of variable is not implemented: {variable}")
            variables[variable["name"]] = value
        return variables

    def _prepare(self, volume: dict[str, Any]) -> Path:
        """Return the directory of a volume, with the group and modes that a kubelet would give it."""
        path = self._home / f"volume-{volume['name']}"
        group = self._spec["securityContext"].get("fsGroup", 0)
        match volume:
            case {"persistentVolumeClaim": {"claimName": name}}:
                path = self._sources[name]
            case {"secret": {"secretName": name, "defaultMode": mode}}:
                path.mkdir()
                for key, content in self._secret(name).items():
                    (path / key).write_bytes(content)
                    (path / key).chmod(mode)
                    os.chown(path / key, 0, group)
            case {"emptyDir": _}:
                path.mkdir()
            case _:
                raise AssertionError(f"this kind of volume is not implemented: {volume}")
        os.chown(path, 0, group)
        path.chmod(0o2775)
        return path

    def _wrap(self, command: Sequence[str]) -> list[str]:
        words = ["bwrap", "--dev", "/dev", "--proc", "/proc", "--bind", self._home / "etc", "/etc"]
        words += ["--dir", "/opt/bin", "--ro-bind", self._sources[self.image], "/opt/source"]
        for name in ("etcd", "etcdctl", "etcdutl"):
            for alias in (name, f"twisted{name}"):
                words += ["--symlink", Path(script(f"twisted{name}")).resolve(), f"/opt/bin/{alias}"]
        for mount in self._container.get("volumeMounts", ()):
            option = "--ro-bind" if mount.get("readOnly") else "--bind"
            target = Path(mount["mountPath"])
            words += ["--dir", target, option, self._volumes[mount["name"]], target]
        for path in SYSTEM:  # after the volumes, because the virtual environment may be below /tmp
            words += ["--dir", Path(path).parent, "--ro-bind-try", path, path]
        words += ["--remount-ro", "/", "--chdir", "/", "--unshare-pid", "--as-pid-1"]
        context = self._spec["securityContext"] | self._container.get("securityContext", {})
        words += ["--cap-add", "ALL", "setpriv", f"--reuid={context['runAsUser']}"]
        words += [f"--regid={context['runAsGroup']}", f"--groups={context['fsGroup']}"]
        variables = {"PATH": "/opt/bin:/usr/bin:/bin", "PYTHONPATH": "/opt/source", **self._variables}
        words += ["env", "--ignore-environment", *(f"{name}={value}" for name, value in variables.items())]
        return [*self._host.enter, *map(str, words), *command]
