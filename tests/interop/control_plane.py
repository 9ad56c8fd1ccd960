"""A Kubernetes control plane on the loopback interface, which stores its data in a member."""

import json
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.interop.containers import READY_SECONDS_MAX, require
from tests.interop.servers import Server, free_ports, our_server, run, wait_until

NAMESPACE = "store"
TOKEN = "secret"


class ControlPlane:
    """
    A running kube-apiserver with one namespace, which enforces the restricted Pod Security Standard.

    Args:
        test: The test at whose end the processes stop.

    Attributes:
        store: The member that has the API server's data.
        home: A directory for temporary files.
    """

    def __init__(self, test: SynchronousTestCase) -> None:
        require("helm", "kubectl", "kube-apiserver")
        self._test = test
        self.store = our_server(test.mktemp())
        test.addCleanup(self.store.clean_up)
        self.store.start()
        self.home = Path(test.mktemp()).absolute()
        authority = Authority(self.home)
        cert, key = authority.issue("apiserver", ["127.0.0.1"])
        (self.home / "tokens").write_text(f"{TOKEN},admin,1,system:masters\n")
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
            "service-cluster-ip-range": "198.51.100.0/24",
        }
        log = self._start(
            self.home, "kube-apiserver", *(f"--{name}={value}" for name, value in flags.items())
        )

        self._url = f"https://127.0.0.1:{port}"
        context = ssl.create_default_context(cafile=authority.ca_file)
        self._opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))
        cluster = {"server": self._url, "certificate-authority": authority.ca_file}
        settings = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [
                {"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}
            ],
            "current-context": "test",
        }
        (self.home / "kubeconfig").write_text(yaml.safe_dump(settings))
        self._kubeconfig = f"--kubeconfig={self.home / 'kubeconfig'}"

        wait_until(self._is_ready, "kube-apiserver", log, READY_SECONDS_MAX, poll_seconds=0.5)
        self.kubectl("create", "namespace", NAMESPACE)
        self.kubectl("label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
        self.kubectl("create", "serviceaccount", "default")

    def _start(self, directory: Path, *command: str) -> Path:
        directory.mkdir(exist_ok=True)
        server = Server(directory, command, port=0)
        self._test.addCleanup(server.clean_up)
        server.run()
        return server.log

    def _is_ready(self) -> bool:
        with suppress(OSError):
            return self._send("GET", "/readyz") == b"ok"
        return False

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", self._kubeconfig, f"--cache-dir={self.home}", *arguments)

    def helm(self, *arguments: str) -> str:
        return run("helm", self._kubeconfig, *arguments)

    def create(self, manifests: str, *flags: str) -> str:
        """Create the objects of a YAML text."""
        (self.home / "manifests.yaml").write_text(manifests)
        flags += ("--validate=strict", "--warnings-as-errors")
        return self.kubectl("create", f"--filename={self.home / 'manifests.yaml'}", *flags)

    def request(self, method: str, resource: str, body: Any = None, group: str = "api/v1") -> Any:
        """Call the API for a resource of the namespace, such as ``pods/etcd-0``; cheaper than kubectl."""
        return json.loads(self._send(method, f"/{group}/namespaces/{NAMESPACE}/{resource}", body))

    def _send(self, method: str, path: str, body: Any = None) -> bytes:
        content_type = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type}
        data = None if body is None else json.dumps(body).encode()
        request = Request(self._url + path, data, headers, method=method)
        with self._opener.open(request, timeout=READY_SECONDS_MAX) as response:
            return response.read()
