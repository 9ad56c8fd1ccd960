"""
Hosts that are joined by links with a delay and a limited rate, for benchmarks and long tests. Needs root.

Each host is a new network namespace, with a loopback interface and a TUN device, and without a route out.
`benchmarks.harness.link_carrier` moves the packets between the devices, so TCP is the kernel's own, with slow
start and retransmission. The namespaces have no names, and vanish with their last process and socket.
"""

import fcntl
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from statistics import median
from typing import NamedTuple

from benchmarks.harness import link_carrier
from benchmarks.harness.processes import BenchError

_SUBNET_PREFIX = "10.77.0."
_TUN_PATH, _OWN_NAMESPACE_PATH = "/dev/net/tun", "/proc/thread-self/ns/net"
_DEVICE = "link0"
_PING_TIMEOUT_SECONDS = 10.0
# From <linux/sched.h> and <linux/if_tun.h>.
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_IFF_TUN, _IFF_NO_PI, _IFF_VNET_HDR = 0x0001, 0x1000, 0x4000
_TUN_F_CSUM, _TUN_F_TSO4 = 1, 2


class LinksUnavailableError(BenchError):
    """This machine or user cannot create the hosts."""


class Link(NamedTuple):
    """
    The properties of a link.

    Attributes:
        round_trip_seconds: Each direction delays packets by half of this.
        bytes_per_second: The rate of each direction, which all connections share; 0 is unlimited.
        is_cut: Whether the link silently drops every packet.
    """

    round_trip_seconds: float = 0.0
    bytes_per_second: float = 0.0
    is_cut: bool = False


def address(host: int) -> str:
    """Return the IP address of a host."""
    return f"{_SUBNET_PREFIX}{host}"


class Network:
    """
    Hosts that are numbered from 1. Their links have no delay or limit until `set_links` is called.

    Raises:
        LinksUnavailableError: The hosts cannot be created.
    """

    def __init__(self, host_count: int) -> None:
        if os.geteuid() != 0 or shutil.which("ip") is None or not os.path.exists(_TUN_PATH):
            raise LinksUnavailableError(f"needs root, to create network namespaces, with ip and {_TUN_PATH}")
        self.hosts = range(1, host_count + 1)
        self._namespaces: dict[int, int] = {}
        with ExitStack() as resources:
            devices = [self._create_host(host, resources) for host in self.hosts]
            command = [sys.executable, "-I", link_carrier.__file__, *map(str, devices)]
            self._carrier = resources.enter_context(
                subprocess.Popen(
                    command,
                    pass_fds=devices,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                    process_group=0,  # Ctrl-C must not reach it. It exits when its input ends.
                )
            )
            self._resources = resources.pop_all()

    def _create_host(self, host: int, resources: ExitStack) -> int:
        """Create a host's namespace, and return the file descriptor of its TUN device."""
        with _restoring_namespace():
            _change_namespace(os.unshare)
            self._namespaces[host] = os.open(_OWN_NAMESPACE_PATH, os.O_RDONLY)
            resources.callback(os.close, self._namespaces[host])
            device = os.open(_TUN_PATH, os.O_RDWR)
            resources.callback(os.close, device)
            request = struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI | _IFF_VNET_HDR)
            fcntl.ioctl(device, _TUNSETIFF, request)
            # With segmentation offload, the carrier handles one packet instead of forty.
            fcntl.ioctl(device, _TUNSETOFFLOAD, _TUN_F_CSUM | _TUN_F_TSO4)
            commands = (
                "link set lo up",
                f"address add {address(host)}/32 dev {_DEVICE}",
                f"link set {_DEVICE} txqueuelen 10000 up",
                # Results must not depend on the machine's default congestion control.
                f"route add {address(0)}/24 dev {_DEVICE} congctl cubic",
            )
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        return device

    def close(self) -> None:
        """Stop carrying packets, and release the namespaces. The caller ends the processes in them."""
        self._resources.close()

    @contextmanager
    def inside(self, host: int) -> Iterator[None]:
        """Move this thread to a host. The sockets, threads and processes that it creates there stay there."""
        with _restoring_namespace():
            _change_namespace(os.setns, self._namespaces[host])
            yield

    def set_links(self, these: Sequence[int], those: Sequence[int], link: Link) -> None:
        """Change both directions of the link between each of these hosts and each of those."""
        settings = link.round_trip_seconds / 2, link.bytes_per_second, link.is_cut
        self._call_carrier([[*pair, *settings] for pair in (*product(these, those), *product(those, these))])

    def prioritize(self) -> None:
        """
        Let the carrier preempt other processes, or raise `PermissionError`. This suits only light traffic.

        Otherwise packets wait for a free core, which lengthens the links of the server that uses more CPU.
        """
        os.sched_setscheduler(self._carrier.pid, os.SCHED_FIFO, os.sched_param(1))

    def received_bytes(self, host: int) -> int:
        """Return how much all links have carried to a host, including headers and retransmissions."""
        return sum(size for _, target, size in self._call_carrier([]) if target == host)

    def measure_round_trip(self, source: int, target: int, seconds: float) -> float:
        """Send a datagram back and forth for a while, and return the median round trip in seconds."""
        round_trips: list[float] = []
        with self._bind_datagram_socket(source) as near, self._bind_datagram_socket(target) as far:
            near.connect(far.getsockname())
            far.connect(near.getsockname())
            end = time.perf_counter() + seconds
            while (started := time.perf_counter()) < end or not round_trips:
                near.send(b"x")
                far.send(far.recv(1))
                near.recv(1)
                round_trips.append(time.perf_counter() - started)
        return median(round_trips)

    def _bind_datagram_socket(self, host: int) -> socket.socket:
        with self.inside(host):
            endpoint = socket.socket(type=socket.SOCK_DGRAM)
        endpoint.settimeout(_PING_TIMEOUT_SECONDS)
        endpoint.bind((address(host), 0))
        return endpoint

    def _call_carrier(self, changes: list[list[float]]) -> list[list[int]]:
        assert self._carrier.stdout is not None
        print(json.dumps(changes), file=self._carrier.stdin, flush=True)
        totals: list[list[int]] = json.loads(self._carrier.stdout.readline())
        return totals


@contextmanager
def _restoring_namespace() -> Iterator[None]:
    with open(_OWN_NAMESPACE_PATH, "rb") as original:
        try:
            yield
        finally:
            _change_namespace(os.setns, original.fileno())


def _change_namespace(change: Callable[..., None], *descriptor: int) -> None:
    try:
        change(*descriptor, os.CLONE_NEWNET)
    except OSError as error:
        raise LinksUnavailableError(f"needs root, to use network namespaces: {error.strerror}") from error
