"""Reads and checks the password of ``--root-password-file``, and that the peer port does not bypass it."""

import os
import re
from dataclasses import replace

from twistedetcd.config.parsing import Config, find_open_peer_urls
from twistedetcd.config.tlschecks import naming_tls_section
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
        with naming_tls_section(config.config_file, "peer"):
            raise ConfigError(
                f"the root password would protect nothing, because any process that reaches {open_urls[0]} "
                "can act as a member and read and change all data; use peer TLS (https peer URLs with "
                "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file), or, if only members can "
                "reach that port, set --peer-network-is-private (ETCD_PEER_NETWORK_IS_PRIVATE=true); "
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
