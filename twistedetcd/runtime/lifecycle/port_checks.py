"""
Finds a port that cannot be bound, or has no usable certificate, before a new member writes anything.

The WAL of an initial member records IDs that are derived from the peer URLs, and a start with other URLs is
then refused.  A user whose port is taken is likely to change those URLs, so the WAL must not exist yet.
"""

import os
from collections.abc import Sequence

from twistedetcd.config import Address, Config
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data.wal_selection import is_first_start
from twistedetcd.protocols.tls import ServerTLS, TLSFileError, TLSOptions
from twistedetcd.sockets.listening import check_addresses_available

AddressGroups = list[tuple[Sequence[Address], bool]]
"""Groups of addresses to bind, each with whether it uses ``SO_REUSEPORT``."""


def client_address_groups(config: Config) -> AddressGroups:
    """Return the addresses that a member binds once it has a quorum."""
    return [(config.client_addresses, config.socket_reuse_port), (config.http_addresses, False)]


def peer_address_groups(config: Config) -> AddressGroups:
    """Return the addresses that the peer transport binds, unless it is a plugin with sockets of its own."""
    return [(config.peer_addresses, False)] if config.peer_transport in ("auto", "tcp", "rafthttp") else []


def check_ports_before_bootstrap(
    config: Config, groups: AddressGroups, tls: TLSOptions | None = None
) -> None:
    """
    Raise `MemberError` if the member would bootstrap a cluster, and one of these addresses cannot be bound.

    A member that has data is not checked: it may have to wait for a predecessor that still holds its ports.

    Args:
        config: The member's configuration.
        groups: The addresses to bind.
        tls: The options of a TLS port, whose files must load too.
    """
    if config.initial_cluster_state != "new":
        return
    try:
        if not is_first_start(config, LocalFiles()):
            return
    except OSError, MemberError:
        return  # Opening the data fails in the same way, and reports it.
    if tls is not None and tls.cert_file:
        try:
            ServerTLS(tls).load()
        except TLSFileError as error:
            raise MemberError(str(error)) from error
    check_addresses_available(
        [
            ([address for address in addresses if _can_be_checked(address)], reuse_port)
            for addresses, reuse_port in groups
        ]
    )


def _can_be_checked(address: Address) -> bool:
    """Return false for a Unix socket in a missing directory: the start may yet create that directory."""
    return not address.path or os.path.isdir(os.path.dirname(address.host) or ".")
