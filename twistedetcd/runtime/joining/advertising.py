"""
The default advertised peer address of a new member that listens on 0.0.0.0.

As in etcd, this is the address of the default route's interface; finding it sends no packets.  The member ID
is derived from it, so a member that has data keeps the address from its first start.
"""

import dataclasses
import socket
import struct
from collections.abc import Callable, Iterable
from fcntl import ioctl
from ipaddress import IPv4Address

from twistedetcd.config import Config, address
from twistedetcd.config.flagtable import DEFAULT_PEER_URL
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger

ROUTE_TABLE_PATH = "/proc/net/route"
"""Linux's IPv4 routing table; addresses are hexadecimal, in host byte order."""
_SIOCGIFADDR = 0x8915  # netdevice(7)
# A name; then the family, the port and the address of a sockaddr_in.
_INTERFACE_REQUEST_STRUCT = struct.Struct("16sH2x4s16x")
_log = Logger()


def needs_advertise_address(config: Config) -> bool:
    """Return whether a member listens for peers on 0.0.0.0 but advertises the default localhost URL."""
    host = address(config.listen_peer_urls[0]).host
    return host == "0.0.0.0" and config.initial_advertise_peer_urls == (DEFAULT_PEER_URL,)


def with_advertise_address(config: Config, detect_host: Callable[[], str]) -> Config:
    """
    Replace a defaulted advertised peer URL with the ``--initial-cluster`` entry or the machine's address.

    Args:
        config: The member's configuration; returned unchanged unless `needs_advertise_address` is true.
        detect_host: Returns the machine's address.  If it raises OSError, the configuration is unchanged.
    """
    if not needs_advertise_address(config):
        return config
    listed_urls = config.initial_cluster.get(config.name)
    if listed_urls and (listed_urls != (DEFAULT_PEER_URL,) or len(config.initial_cluster) > 1):
        return dataclasses.replace(config, initial_advertise_peer_urls=listed_urls)
    try:
        host = detect_host()
    except OSError as error:
        log_event(_log.info, "failed to detect default host", error=str(error))
        return config
    log_event(_log.info, "detected default host for advertise", host=host)
    listening = address(config.listen_peer_urls[0])
    urls = (f"{'https' if listening.tls else 'http'}://{host}:{listening.port}",)
    cluster = {config.name: urls} if listed_urls else config.initial_cluster
    return dataclasses.replace(
        config,
        initial_advertise_peer_urls=urls,
        initial_cluster=cluster,
        has_detected_peer_url=bool(listed_urls),
    )


def default_route_address() -> str:
    """
    Return the IPv4 address of the default route's interface.

    Raises:
        OSError: There is no default route, its interface has no address, or the routing table is unreadable.
    """
    with (
        open(ROUTE_TABLE_PATH, encoding="ascii") as table,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket,
    ):
        interface = default_route_interface(table)
        request = _INTERFACE_REQUEST_STRUCT.pack(interface.encode(), socket.AF_INET, bytes(4))
        _, _, packed_address = _INTERFACE_REQUEST_STRUCT.unpack(ioctl(any_socket, _SIOCGIFADDR, request))
    return str(IPv4Address(packed_address))


def default_route_interface(table: Iterable[str]) -> str:
    """
    Return the interface of the default route with the lowest metric.

    Args:
        table: The lines of `ROUTE_TABLE_PATH`; the first one names the columns.

    Raises:
        OSError: There is no such route.
    """
    names, *rows = (line.split() for line in table)
    routes = [dict(zip(names, row, strict=False)) for row in rows]
    defaults = [
        (int(route["Metric"]), route["Iface"])
        for route in routes
        if int(route["Destination"], 16) == int(route["Mask"], 16) == 0 and int(route["Flags"], 16) & 1  # up
    ]
    if not defaults:
        raise OSError("could not find default route")
    return min(defaults)[1]
