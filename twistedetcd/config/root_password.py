"""Reads and checks the password of ``--root-password-file``, and that the peer port does not bypass it."""

import os
import re
from dataclasses import replace
from ipaddress import IPv6Address, ip_address

from twistedetcd.config.flagtable import NO_TRANSPORT
from twistedetcd.config.parsing import Config, address
from twistedetcd.config.tlschecks import is_unauthenticated_peer_url
from twistedetcd.errors import ConfigError

PASSWORD_BYTES_MAX = 72  # bcrypt ignores the rest
_READ_BYTES_MAX = 1024  # enough to see that a password is too long, also in an endless file
_FINAL_LINE_ENDING_PATTERN = re.compile(rb"(\r\n|\n|\r)\Z")


def with_root_password(config: Config) -> Config:
    """
    Return ``config`` with the password of its ``--root-password-file``, unless it has one already.  Blocks.

    Every start calls this, wherever its password comes from.  Only the configuration counts, and not whether
    the store has authentication enabled: after ``auth enable``, every member must still be able to restart.

    Raises:
        ConfigError: The file is unreadable or holds no usable password, or the peer port would bypass it.
    """
    path = config.root_password_file
    open_urls = find_open_peer_urls(config)
    if open_urls and (path or config.root_password):
        raise ConfigError(
            f"the root password would protect nothing, because any process that reaches {open_urls[0]} can "
            "act as a member and read and change all data; use peer TLS (https peer URLs with "
            "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file), or, if only members can reach "
            "that port, set --peer-network-is-private (ETCD_PEER_NETWORK_IS_PRIVATE=true); "
            "in Python, pass peer_network_is_private=True instead"
        )
    if config.root_password or not path:
        return config
    try:
        with open(path, "rb") as file:
            content = file.read(_READ_BYTES_MAX)
    except OSError as error:
        # A value that does not look like a path may be the password itself.
        name = repr(path) if os.path.isabs(path) or os.path.lexists(path) else "the file"
        raise ConfigError(f"--root-password-file: cannot read {name}: {error.strerror}") from None
    return replace(config, root_password=parse_root_password(content, f"--root-password-file {path!r}"))


def find_open_peer_urls(config: Config) -> list[str]:
    """
    Return the listening peer URLs at which any process on another host could act as a member.

    A transport plugin is judged by its URLs too, because it must refuse those that it cannot honor.
    """
    transport_name = config.peer_transport.partition(":")[0]
    if config.peer_network_is_private or transport_name == NO_TRANSPORT:
        return []
    return [
        url
        for url in config.listen_peer_urls
        if is_unauthenticated_peer_url(url, config.peer_trusted_ca_file)
        and not _is_loopback(address(url).host)
    ]


def _is_loopback(host: str) -> bool:
    """Return whether the host of a listening URL, which is an IP address or localhost, is on loopback."""
    if host == "localhost":
        return True
    ip = ip_address(host)
    if isinstance(ip, IPv6Address) and ip.ipv4_mapped:  # Older Pythons do not look inside such an address.
        return ip.ipv4_mapped.is_loopback
    return ip.is_loopback


def parse_root_password(content: bytes, source: str) -> str:
    """
    Return a password without a byte order mark and a final line ending.

    Raises:
        ConfigError: A client could not log in with it.  The message names ``source``, never the content.
    """
    line = _FINAL_LINE_ENDING_PATTERN.sub(b"", content.removeprefix(b"\xef\xbb\xbf"), count=1)
    if not line.strip():
        raise ConfigError(f"{source} is empty; it must hold the password of root")
    if b"\0" in line or line.decode(errors="ignore").encode() != line:
        raise ConfigError(f"{source} is not UTF-8 text; save the password in that encoding")
    if b"\n" in line or b"\r" in line:
        raise ConfigError(f"{source} has more than one line; it must hold only the password of root")
    if len(line) > PASSWORD_BYTES_MAX:
        raise ConfigError(f"{source} holds more than {PASSWORD_BYTES_MAX} bytes; use a shorter password")
    return line.decode()
