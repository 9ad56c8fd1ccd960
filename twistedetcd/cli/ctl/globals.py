"""The global flags and their ``ETCDCTL_*`` environment variables."""

import json
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.flags import (
    DURATION_TYPE,
    INT_TYPE,
    LIST_TYPE,
    SWITCH_TYPE,
    TEXT_TYPE,
    CommandLineError,
    Flag,
)
from twistedetcd.cli.numbers import format_duration
from twistedetcd.protocols.tls_options import TLSOptions

GLOBAL_FLAGS = (
    Flag("cacert", TEXT_TYPE, "", "PEM file of the CAs trusted to sign server certificates"),
    Flag("cert", TEXT_TYPE, "", "PEM file of the client certificate for mutual TLS"),
    Flag("command-timeout", DURATION_TYPE, "5s", "Time to wait for the response to each request"),
    Flag("debug", SWITCH_TYPE, "false", "Print the effective settings and the client's log to stderr"),
    Flag("dial-timeout", DURATION_TYPE, "2s", "Time to wait for a connection to an endpoint"),
    Flag("discovery-srv", TEXT_TYPE, "", "Find the endpoints in this domain's DNS SRV records", "d"),
    Flag("discovery-srv-name", TEXT_TYPE, "", "Suffix of the SRV service name, as in _etcd-client-SUFFIX"),
    Flag(
        "endpoints", LIST_TYPE, "127.0.0.1:2379", "Members to connect to: comma-separated HOST:PORT or URLs"
    ),
    Flag("hex", SWITCH_TYPE, "false", "Show keys, values and IDs in hexadecimal"),
    Flag("insecure-discovery", SWITCH_TYPE, "true", "Also use plaintext endpoints found by --discovery-srv"),
    Flag("insecure-skip-tls-verify", SWITCH_TYPE, "false", "Trust any server certificate, even a forged one"),
    Flag("insecure-transport", SWITCH_TYPE, "true", "Use plaintext unless a TLS flag or https URL is given"),
    Flag("keepalive-time", DURATION_TYPE, "2s", "Idle time after which the client pings the server"),
    Flag(
        "keepalive-timeout",
        DURATION_TYPE,
        "6s",
        "Time to wait for a ping reply before closing the connection",
    ),
    Flag("key", TEXT_TYPE, "", "PEM file of the private key for --cert"),
    Flag("max-recv-bytes", INT_TYPE, "0", "Largest response to accept, in bytes; 0 means 2 GiB"),
    Flag("max-request-bytes", INT_TYPE, "0", "Largest request to send, in bytes; 0 means 2 MiB"),
    Flag("password", TEXT_TYPE, "", "Password for --user, whose whole value is then the user name"),
    Flag("user", TEXT_TYPE, "", "Authenticate as NAME or NAME:PASSWORD; prompts for a missing password"),
    Flag("write-out", TEXT_TYPE, "simple", "Print results as simple, table, json, fields or protobuf", "w"),
    Flag(
        "auth-jwt-token",
        TEXT_TYPE,
        "",
        "Authenticate with this JWT instead of a password",
        is_newer_than_etcd_3_6=True,
    ),
)
_ENV_VAR_PREFIX = "ETCDCTL_"
_CREDENTIAL_FLAG_NAMES = ("auth-jwt-token", "password")
_NON_FLAG_ENVIRONMENT_VARIABLES = frozenset({"ETCDCTL_API=3", "ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"})
"""Environment variables that set no flag but need no warning.  Version 3 is the only API version."""


def environment_variable_name(flag: Flag) -> str:
    """Return the name of the environment variable that sets a flag."""
    return _ENV_VAR_PREFIX + flag.name.upper().replace("-", "_")


def read_environment_flags(
    environ: Mapping[str, str], given: Mapping[str, Any], warn: Callable[[str], None]
) -> dict[str, Any]:
    """
    Read global flag values from ``ETCDCTL_*`` environment variables.

    Args:
        environ: The process environment.
        given: The flags set on the command line.
        warn: Called with each log line.

    Returns:
        Values by flag name.  Invalid values are skipped, as in ``etcdctl``.

    Raises:
        CommandError: A flag is set both on the command line and in the environment.
    """
    values = {}
    flags = {environment_variable_name(flag): flag for flag in GLOBAL_FLAGS}
    for name, text in environ.items():
        if (
            not name.startswith(_ENV_VAR_PREFIX)
            or name in _NON_FLAG_ENVIRONMENT_VARIABLES
            or f"{name}={text}" in _NON_FLAG_ENVIRONMENT_VARIABLES
        ):
            continue
        flag = flags.get(name)
        if flag is None:
            warn(format_json_log_line("warn", "unrecognized environment variable", f"{name}={text}"))
        elif flag.name in given:
            reason = (
                "conflicting environment variable is shadowed by corresponding command-line flag "
                "(either unset environment variable or disable flag))"
            )
            warn(format_json_log_line("fatal", reason, name))
            raise CommandError("")
        elif text:
            try:
                values[flag.name] = flag.parse_value(text)
            except CommandLineError as error:
                warn(format_json_log_line("warn", f"ignored: {error}", name))
    return values


def debug_settings_lines(settings: Mapping[str, Any]) -> Iterator[str]:
    """Yield the settings as ``NAME=value`` lines for ``--debug``, omitting secrets."""
    for flag in GLOBAL_FLAGS:
        value = settings[flag.name]
        if flag.name not in _CREDENTIAL_FLAG_NAMES:
            if flag.kind is DURATION_TYPE:
                value = format_duration(value)
            elif flag.kind is LIST_TYPE:
                value = f"[{','.join(value)}]"
            yield f"{environment_variable_name(flag)}={str(value).lower() if flag.kind.is_switch else value}"


def format_json_log_line(level: str, message: str, value: str, name: str = "environment-variable") -> str:
    """Return an etcd-style JSON log line with one extra field, ``name``, set to ``value``."""
    now = datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
    line = {"level": level, "ts": now, "msg": message, name: value}
    return json.dumps(line, ensure_ascii=False, separators=(",", ":"))


def uses_tls_by_default(settings: Mapping[str, Any]) -> bool:
    """Return whether the global flags ask for TLS at an endpoint without a scheme."""
    tls_flags = ("cert", "cacert", "insecure-skip-tls-verify")
    return any(settings[name] for name in tls_flags) or not settings["insecure-transport"]


def tls_options(settings: Mapping[str, Any]) -> TLSOptions | None:
    """Return the TLS options that the global flags ask for, if any."""
    if not uses_tls_by_default(settings):
        return None
    return TLSOptions(
        cert_file=settings["cert"],
        key_file=settings["key"],
        trusted_ca_file=settings["cacert"],
        skip_verify=settings["insecure-skip-tls-verify"],
        protocols=(b"h2",),
    )
