"""Endpoint discovery through DNS SRV records."""

from collections.abc import Mapping, Sequence
from typing import Any

from twistedetcd.cli.ctl.display import Output
from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.numbers import quoted
from twistedetcd.errors import ConfigError
from twistedetcd.sockets.discovery import discover_client_endpoints, system_resolver
from twistedetcd.util.log_events import format_host_port


async def discover_srv_endpoints(settings: Mapping[str, Any], reactor: Any, errors: Output) -> Sequence[str]:
    """
    Resolve ``--discovery-srv`` to endpoints, skipping plaintext ones if ``--insecure-discovery`` is false.

    Raises:
        CommandError: The lookup found no SRV records.
    """
    try:
        resolver = system_resolver(reactor)
        members = await discover_client_endpoints(
            settings["discovery-srv"], settings["discovery-srv-name"], resolver
        )
    except ConfigError as error:
        raise CommandError(str(error)) from error
    endpoints = []
    for member in members:
        endpoint = f"{member.scheme}://{format_host_port(member.host, member.port)}"
        if member.scheme == "https" or settings["insecure-discovery"]:
            endpoints.append(endpoint)
        else:
            errors.write_lines([f"ignoring discovered insecure endpoint {quoted(endpoint)}"])
    return endpoints
