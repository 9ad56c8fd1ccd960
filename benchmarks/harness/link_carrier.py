"""
The process that carries IP packets between the hosts of `benchmarks.harness.links.Network`.

Its arguments are the file descriptors of the hosts' TUN devices. Each line on standard input is a JSON list
of changed links, and the response is a line with the bytes carried so far. It exits at the end of its input.
It imports only the standard library, so that it runs as a script from any directory.
"""

import heapq
import json
import os
import select
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count

QUEUE_SECONDS_MAX = 0.1
"""A link drops what would wait for longer, as a router does. That is how TCP learns the rate."""
PACKET_BYTES_MAX = 1 << 17
"""The kernel passes up to 64 KiB of TCP segments as one packet."""
_OFFLOAD_HEADER_BYTES = 10  # struct virtio_net_hdr
_HOST_OFFSET = _OFFLOAD_HEADER_BYTES + 19  # the last byte of the IPv4 destination


@dataclass
class Direction:
    """One direction of a link. A rate of 0 is unlimited."""

    delay_seconds: float = 0.0
    bytes_per_second: float = 0.0
    is_cut: bool = False
    carried_bytes: int = 0
    idle_at: float = 0.0

    def admit(self, size: int, now: float) -> float | None:
        """Return when a packet arrives, or ``None`` if it is dropped."""
        if self.is_cut or self.idle_at - now > QUEUE_SECONDS_MAX:
            return None
        self.idle_at = max(now, self.idle_at) + (size / self.bytes_per_second if self.bytes_per_second else 0)
        self.carried_bytes += size
        return self.idle_at + self.delay_seconds


class Carrier:
    """Forwards packets between TUN devices. The first device belongs to host 1."""

    def __init__(self, devices: Sequence[int]) -> None:
        self._device_by_host = dict(enumerate(devices, 1))
        self._directions = defaultdict[tuple[int, int], Direction](Direction)
        self._in_flight: list[tuple[float, int, int, bytes]] = []
        self._sequence = count()  # keeps the order of packets that arrive at the same time

    def run(self) -> None:
        """Forward packets until standard input ends."""
        while True:
            timeout = max(0.0, self._in_flight[0][0] - time.monotonic()) if self._in_flight else None
            readable, _, _ = select.select([sys.stdin, *self._device_by_host.values()], [], [], timeout)
            if sys.stdin in readable:
                if not (line := sys.stdin.readline()):
                    return
                self._handle_command(line)
            for host, device in self._device_by_host.items():
                if device in readable:
                    self._accept(host, os.read(device, PACKET_BYTES_MAX))
            while self._in_flight and self._in_flight[0][0] <= time.monotonic():
                _, _, device, packet = heapq.heappop(self._in_flight)
                os.write(device, packet)

    def _handle_command(self, line: str) -> None:
        for source, target, delay_seconds, bytes_per_second, is_cut in json.loads(line):
            direction = self._directions[source, target]
            direction.delay_seconds = delay_seconds
            direction.bytes_per_second = bytes_per_second
            direction.is_cut = is_cut
        totals = [[*hosts, direction.carried_bytes] for hosts, direction in self._directions.items()]
        print(json.dumps(totals), flush=True)

    def _accept(self, source: int, packet: bytes) -> None:
        is_ipv4 = packet[_OFFLOAD_HEADER_BYTES] >> 4 == 4
        if is_ipv4 and (target := packet[_HOST_OFFSET]) in self._device_by_host:
            arrival = self._directions[source, target].admit(len(packet), time.monotonic())
            if arrival is not None:
                device = self._device_by_host[target]
                heapq.heappush(self._in_flight, (arrival, next(self._sequence), device, packet))


if __name__ == "__main__":
    Carrier([int(argument) for argument in sys.argv[1:]]).run()
