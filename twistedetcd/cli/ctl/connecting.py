"""Construction of a network channel from the global flags."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from typing import Any

from twistedetcd.cli.addresses import normalize_endpoint
from twistedetcd.cli.errors import EXIT_BAD_CONNECTION, CommandError, bad_arguments_error
from twistedetcd.client.channel import ChannelDependencies, NetworkChannel
from twistedetcd.client.dialing import Dialer
from twistedetcd.interfaces import IChannel
from twistedetcd.protocols.tls import TLSFileError, TLSOptions


def connect(
    reactor: Any, settings: Mapping[str, Any], endpoints: Sequence[str], requires_leader: bool = False
) -> IChannel:
    """
    Return a channel to the given endpoints.

    Args:
        reactor: The reactor to connect with.
        settings: The values of the global flags.
        endpoints: Client addresses of the members.
        requires_leader: Fail streaming calls when their member has no leader.

    Raises:
        CommandError: The endpoints are missing or invalid, or the TLS files are unusable.
    """
    if not endpoints:
        raise CommandError("etcdclient: no available endpoints", EXIT_BAD_CONNECTION)
    cert, key, cacert = settings["cert"], settings["key"], settings["cacert"]
    if bool(cert) != bool(key):
        raise bad_arguments_error(f"KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")
    tls = None
    if cert or cacert or settings["insecure-skip-tls-verify"] or not settings["insecure-transport"]:
        tls = TLSOptions(
            cert_file=cert,
            key_file=key,
            trusted_ca_file=cacert,
            skip_verify=settings["insecure-skip-tls-verify"],
            protocols=(b"h2",),
        )
    size_options = {"message_bytes_max": settings["max-recv-bytes"]} if settings["max-recv-bytes"] else {}
    try:
        dialer = Dialer(
            reactor,
            tls,
            dial_seconds=settings["dial-timeout"],
            ping_seconds=settings["keepalive-time"],
            silence_seconds=settings["keepalive-timeout"],
            **size_options,
        )
        channel = NetworkChannel(
            [normalize_endpoint(endpoint) for endpoint in endpoints],
            ChannelDependencies(dialer.connect, reactor, random.random),
            user=settings["user"],
            password=settings["password"],
            call_seconds=settings["command-timeout"],
            requires_leader=requires_leader,
        )
    except TLSFileError as error:
        cause = error.__cause__
        if isinstance(cause, OSError):
            raise bad_arguments_error(f"open {cause.filename}: {(cause.strerror or '').lower()}") from error
        raise bad_arguments_error(str(error)) from error
    except ValueError as error:
        raise CommandError(str(error)) from error
    if settings["auth-jwt-token"]:
        channel.authenticator.token = settings["auth-jwt-token"]
    return channel
