"""
Validation of TLS flag combinations.  The files themselves are validated when they are loaded.

A flag that requires a certificate is rejected if that certificate could not be verified.  Messages shared
with etcd keep its wording, because operators search for them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

from twistedetcd.config.ciphers import CIPHER_SUITES
from twistedetcd.errors import ConfigError

VERSIONS = ("", "TLS1.2", "TLS1.3")


def check_tls(fields: dict[str, Any], warnings: list[str]) -> None:
    """
    Validate the TLS fields of a `Config` against each other and against the listening URLs.

    Raises:
        ConfigError: The TLS configuration is invalid.
    """
    _check_versions(fields["tls_min_version"], fields["tls_max_version"])
    _check_suites(fields["cipher_suites"], fields["tls_min_version"])
    if fields["self_signed_cert_validity"] == 0 and (fields["auto_tls"] or fields["peer_auto_tls"]):
        raise ConfigError("--self-signed-cert-validity must be greater than 0")
    for role, prefix in (("client", ""), ("peer", "peer-")):
        given = _given(fields, prefix)
        _check_files(given, prefix)
        _check_verification(fields, role, prefix, given)
        if given("auto-tls") and given("cert-file"):
            warnings.append(f"ignoring {role} auto TLS since certs given")
        for url in fields[f"listen_{role}_urls"]:
            _check_url(role, url, given, warnings)
    if not (fields["cert_file"] or fields["auto_tls"]):
        for url in (*fields["listen_metrics_urls"], *fields["listen_client_http_urls"]):
            if url.startswith(("https:", "unixs:")):
                raise _without_certificate(url)


def _given(fields: dict[str, Any], prefix: str) -> Callable[[str], Any]:
    """Return a function that looks up a flag's value, prepending ``prefix`` to its name."""
    return lambda name: fields[f"{prefix}{name}".replace("-", "_")]


def _check_versions(oldest: str, newest: str) -> None:
    for version in (oldest, newest):
        if version not in VERSIONS:
            raise ConfigError(f'unexpected TLS version "{version}" (must be one of: TLS1.2, TLS1.3)')
    if newest and oldest > newest:
        raise ConfigError(f"min version ({oldest}) is greater than max version ({newest})")


def _check_suites(suites: Sequence[str], oldest: str) -> None:
    for suite in suites:
        if suite not in CIPHER_SUITES:
            raise ConfigError(f'unexpected TLS cipher suite "{suite}"')
    if suites and oldest == "TLS1.3":
        raise ConfigError("cipher suites cannot be configured when only TLS1.3 is enabled")


def _check_files(given: Callable[[str], Any], prefix: str) -> None:
    """Require each certificate and its private key to be set together."""
    if bool(given("cert-file")) != bool(given("key-file")):
        key, cert = given("key-file"), given("cert-file")
        raise ConfigError(f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")
    if bool(given("client-cert-file")) != bool(given("client-key-file")):
        key, cert = given("client-key-file"), given("client-cert-file")
        raise ConfigError(
            "ClientKeyFile and ClientCertFile must both be present or both absent: "
            f"[key: {key}, cert: {cert}]"
        )


def _check_verification(fields: dict[str, Any], role: str, prefix: str, given: Callable[[str], Any]) -> None:
    """Require a trusted CA for every flag that restricts the remote side's certificate."""
    names = fields["peer_cert_allowed_cn"] if role == "peer" else ()
    hosts = fields[f"{role}_cert_allowed_hostname"]
    if names and hosts:
        raise ConfigError(
            "AllowedCNs and AllowedHostnames are mutually exclusive "
            f"(cns={_quoted(names)}, hostnames={_quoted(hosts)})"
        )
    demands = {
        f"{prefix}client-cert-auth": given("client-cert-auth"),
        f"{role}-crl-file": fields[f"{role}_crl_file"],
        "peer-cert-allowed-cn": names,
        f"{role}-cert-allowed-hostname": hosts,
    }
    for name, value in demands.items():
        if value and not given("trusted-ca-file"):
            raise ConfigError(f"--{name} needs --{prefix}trusted-ca-file to verify certificates")
    if given("trusted-ca-file") and given("auto-tls") and not given("cert-file"):
        raise ConfigError(
            f"--{prefix}trusted-ca-file cannot be combined with --{prefix}auto-tls: "
            "generated certificates are self-signed; remove one of the flags"
        )


def _quoted(words: Sequence[str]) -> str:
    return "[" + " ".join(map(json.dumps, words)) + "]"


def _check_url(role: str, url: str, given: Callable[[str], Any], warnings: list[str]) -> None:
    if url.startswith(("http:", "unix:")):
        scheme = "http or unix" if role == "client" else "HTTP"
        flag = "--client-cert-auth" if role == "client" else "--peer-client-cert-auth"
        if given("cert-file") or given("auto-tls"):
            warnings.append(
                f"{url}: scheme is {scheme} while key and cert files are present; ignoring key and cert files"
            )
        if given("client-cert-auth"):
            warnings.append(
                f"{url}: scheme is {scheme} while {flag} is enabled; ignoring client cert auth for this URL"
            )
    elif not given("cert-file") and not given("auto-tls"):
        if role == "client":
            raise ConfigError(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url "
                f"{url} with HTTPS scheme"
            )
        raise _without_certificate(url)


def _without_certificate(url: str) -> ConfigError:
    host = url.partition("//")[2]
    return ConfigError(f"cannot listen on TLS for {host}: KeyFile and CertFile are not presented")
