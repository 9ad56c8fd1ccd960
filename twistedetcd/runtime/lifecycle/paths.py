"""Makes a configuration independent of the working directory, which an embedding application may change."""

import os
import re
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from twistedetcd.config import Config, address
from twistedetcd.config.backup import parse_backup_location

_PATH_FIELD_PATTERN = re.compile(r".*_(dir|file)|audit_log|discovery_(cert|key|cacert)")
_JWT_KEY_PATTERN = re.compile(r"(,\s*(?:priv|pub)-key=)([^,]+)")
_SOCKET_PATH_BYTES_MAX = 103  # the limit of macOS; Linux allows 107


def with_absolute_paths(config: Config) -> Config:
    """Return ``config`` with its files, directories and listening Unix sockets named by absolute paths."""
    changes: dict[str, Any] = {}
    for name in (field.name for field in fields(config)):
        value = getattr(config, name)
        if value and _PATH_FIELD_PATTERN.fullmatch(name):
            changes[name] = _absolute(value)
        elif name.startswith("listen_"):
            changes[name] = tuple(map(_absolute_socket_url, value))
    if config.backup_to and not parse_backup_location(config.backup_to, "--backup-to")[0]:
        changes["backup_to"] = _absolute(config.backup_to)
    changes["auth_token"] = _JWT_KEY_PATTERN.sub(_absolute_jwt_key, config.auth_token)
    return replace(config, **changes)


def _absolute(path: str) -> str:
    # os.path.abspath would drop "link/..", which changes the meaning if link is a symbolic link.
    return path if os.path.isabs(path) else str(Path(path).absolute())


def _absolute_jwt_key(option: re.Match[str]) -> str:
    path = _absolute(option[2])
    return option[0] if "," in path else option[1] + path  # the flag's syntax cannot quote a comma


def _absolute_socket_url(url: str) -> str:
    """Return the URL of a Unix socket with an absolute path, if a socket and a URL can have that path."""
    scheme = url.partition(":")[0]
    if scheme not in ("unix", "unixs"):
        return url
    path = _absolute(address(url).path)
    absolute = f"{scheme}://{path}"
    is_usable = len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX and address(absolute).path == path
    return absolute if is_usable else url
