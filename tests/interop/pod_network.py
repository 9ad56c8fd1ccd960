"""A private network for pods, without a route to the outside, and its DNS."""

from __future__ import annotations

import ctypes
import time
from collections import deque
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from tests.interop.containers import Host
from tests.interop.control_plane import NAMESPACE

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
SEARCH_SUFFIXES = ("", f".{NAMESPACE}", f".{NAMESPACE}.svc", f".{DOMAIN}")
REQUESTS_MAX = 32


class PodNetwork:
    """
    A network namespace and a new address for each pod.  DNS is each pod's hosts file.

    Attributes:
        dns_lag_seconds: How long a change of the records takes to reach the pods.
    """

    def __init__(self) -> None:
        self.dns_lag_seconds = 0.0
        self._switch = Host()
        self._switch.ip("link add name switch up type bridge")
        self._switch.ip("address add 192.0.2.254/24 dev switch")
        self._hosts: list[Host] = []
        self._own_records: dict[Path, str] = {}
        self._records = ""
        self._changes: deque[tuple[float, str]] = deque()
        self._clients = ThreadPoolExecutor(REQUESTS_MAX, initializer=self._enter)
        self._opener = build_opener(ProxyHandler({}))

    def close(self) -> None:
        self._clients.shutdown()
        for host in (*self._hosts, self._switch):
            host.close()

    def attach(self, etc: Path, names: Sequence[str]) -> tuple[Host, str]:
        """Return a new pod's host and address, and create its /etc, in which its own names never lag."""
        self._hosts.append(host := Host())
        number = len(self._hosts)
        address = f"192.0.2.{number}"
        self._switch.ip(f"link add name port{number} up master switch type veth peer eth0 netns {host.pid}")
        host.ip(f"address add {address}/24 dev eth0")
        host.ip("link set eth0 up")
        etc.mkdir()
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        self._own_records[etc] = f"127.0.0.1 localhost\n{address} {' '.join(names)}\n"
        self._write_hosts(etc)
        return host, address

    def publish(self, addresses: Mapping[str, str]) -> None:
        """Take the current records, by name within the namespace, and serve those that are old enough."""
        lines = [f"{addresses[name]} {name}{suffix}\n" for name in addresses for suffix in SEARCH_SUFFIXES]
        self._changes.append((time.monotonic(), "".join(sorted(lines))))
        before = self._records
        while self._changes and self._changes[0][0] + self.dns_lag_seconds <= time.monotonic():
            _, self._records = self._changes.popleft()
        if self._records != before:
            for etc in self._own_records:
                self._write_hosts(etc)

    def _write_hosts(self, etc: Path) -> None:
        (etc / "hosts.new").write_text(self._own_records[etc] + self._records)
        (etc / "hosts.new").replace(etc / "hosts")

    def fetch(self, url: str, seconds_max: float, body: bytes | None = None) -> bytes | None:
        """Return the body of a successful HTTP response from a pod, or None."""

        def send() -> bytes | None:
            try:
                with self._opener.open(url, body, seconds_max) as response:
                    return response.read()
            except (OSError, HTTPException):
                return None

        return self._clients.submit(send).result()

    def _enter(self) -> None:
        """Move the calling thread into the network."""
        with Path(f"/proc/{self._switch.pid}/ns/net").open() as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), "setns failed")
