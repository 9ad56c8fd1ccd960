"""The keys of the configuration file, which ``file`` reads."""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import IO, Any

from twistedetcd.config.flagtable import FILE_ONLY_SETTINGS, FLAG_BY_NAME, Flag

_TRANSPORT_SECURITY_KEYS = (
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
)
FLAG_NAMES_BY_YAML_SECTION: Mapping[str, Mapping[str, str]] = {
    "client-transport-security": {
        key: key for key in (*_TRANSPORT_SECURITY_KEYS, "trusted-ca-file", "auto-tls")
    }
    | {"allowed-hostname": "client-cert-allowed-hostname", "allowed-cn": "client-cert-allowed-cn"},
    "peer-transport-security": {
        key: f"peer-{key}"
        for key in (*_TRANSPORT_SECURITY_KEYS, "trusted-ca-file", "auto-tls", "skip-client-san-verification")
    }
    | {"allowed-hostname": "peer-cert-allowed-hostname", "allowed-cn": "peer-cert-allowed-cn"},
    # etcd has no keys for revocation lists, but its parser accepts the names of these Go fields.
    "clienttlsinfo": {"crlfile": "client-crl-file"},
    "peertlsinfo": {"crlfile": "peer-crl-file"},
    "socket-options": {key: f"socket-{key}" for key in ("reuse-port", "reuse-address")},
    "discovery-config": {"token": "discovery-token"},
    "discovery-config.client": {
        key: f"discovery-{key}"
        for key in ("endpoints", "dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout")
    },
    "discovery-config.client.secure": {
        key: f"discovery-{key}"
        for key in ("cert", "key", "cacert", "insecure-transport", "insecure-skip-tls-verify")
    },
    "discovery-config.client.auth": {"username": "discovery-user", "password": "discovery-password"},
}
_FLAG_BY_DOTTED_KEY = {
    f"{section}.{key}": name
    for section, keys in FLAG_NAMES_BY_YAML_SECTION.items()
    for key, name in keys.items()
}
DOTTED_KEY_BY_FLAG = {name: path for path, name in _FLAG_BY_DOTTED_KEY.items()}
"""The dotted key of each flag that belongs in a nested section of the file."""
_COMMAND_LINE_ONLY_FLAGS = {"raft-read-timeout", "raft-write-timeout", "discovery-fallback"}
_COMMAND_LINE_ONLY_FLAGS |= {"version", "config-file", *_FLAG_BY_DOTTED_KEY.values()}
_SETTING_BY_NAME = {**FLAG_BY_NAME, **{setting.name: setting for setting in FILE_ONLY_SETTINGS}}

FILE_KEYS: Mapping[str, Flag] = MappingProxyType(
    {
        name: flag
        for name, flag in FLAG_BY_NAME.items()
        if name not in _COMMAND_LINE_ONLY_FLAGS and not flag.ignored
    }
    | {path: _SETTING_BY_NAME[name] for path, name in _FLAG_BY_DOTTED_KEY.items()}
    | {"experimental-snapshot-catch-up-entries": FLAG_BY_NAME["experimental-snapshot-catchup-entries"]}
)
"""The flag that each configuration file key sets.  Nested keys are joined with dots."""

ReadFileFunction = Callable[[str], bytes | str | IO[Any]]
"""A function that takes a path and returns the file's contents or an open file."""
