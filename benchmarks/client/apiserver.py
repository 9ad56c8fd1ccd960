"""Runs a kube-apiserver on a member, and calls its API."""

import json
import ssl
import time
from http.client import HTTPResponse, HTTPSConnection
from typing import Any

from benchmarks.harness.certificate import Certificate
from benchmarks.harness.processes import BenchError, ChildProcesses
from benchmarks.harness.servers import Server, log_tail
from twistedetcd.testing.ports import free_ports

PROGRAM = "kube-apiserver"
SECONDS_MAX = 300.0
_TOKEN = "benchmark"


class APIConnection(HTTPSConnection):
    """An administrator's connection, for one thread."""

    def __init__(self, port: int, certificate: Certificate) -> None:
        context = ssl.create_default_context(cafile=certificate.cert_file)
        super().__init__("127.0.0.1", port, timeout=SECONDS_MAX, context=context)

    def open(self, method: str, path: str, body: Any = None, accept: str = "") -> HTTPResponse:
        """Send a request and return its unread response, or raise `BenchError` unless it succeeded."""
        headers = {
            "Authorization": f"Bearer {_TOKEN}",
            "Content-Type": "application/json",
            "Accept": f"application/json{accept}",
        }
        self.request(method, path, body and json.dumps(body), headers)
        response = self.getresponse()
        if response.status >= 300:
            raise BenchError(f"{method} {path} gave {response.status}: {response.read()[:300]!r}")
        return response

    def call(self, method: str, path: str, body: Any = None, accept: str = "") -> Any:
        """Like `open`, but return the decoded response."""
        return json.load(self.open(method, path, body, accept))


def start_apiserver(
    children: ChildProcesses, store: Server, certificate: Certificate, *, caches_pods: bool
) -> int:
    """Start an API server on ``store`` and its peers, and return its port."""
    [port] = free_ports(1)
    tokens, log = (store.config.data.with_suffix(suffix) for suffix in (".tokens", ".apiserver"))
    tokens.write_text(f"{_TOKEN},admin,1,system:masters\n")
    cert, key = certificate
    flags = {
        "etcd-servers": ",".join(member.url("") for member in (store, *store.peers)),
        "etcd-cafile": cert,
        "etcd-certfile": cert,
        "etcd-keyfile": key,
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "secure-port": port,
        "endpoint-reconciler-type": "none",
        "tls-cert-file": cert,
        "tls-private-key-file": key,
        "token-auth-file": tokens,
        "service-account-issuer": "benchmark",
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
        "service-cluster-ip-range": "192.0.2.0/24",
        "disable-admission-plugins": "ServiceAccount",
    }
    if not caches_pods:
        flags["watch-cache-sizes"] = "pods#0"
    with log.open("wb") as file:
        process = children.spawn([PROGRAM, *(f"--{name}={value}" for name, value in flags.items())], file)
    deadline = time.monotonic() + SECONDS_MAX
    while process.poll() is None and time.monotonic() < deadline:
        connection = APIConnection(port, certificate)
        try:
            connection.open("GET", "/readyz")
            return port
        except OSError, BenchError:
            time.sleep(0.5)
        finally:
            connection.close()
    raise BenchError(f"{PROGRAM} did not become ready{log_tail(log)}")
