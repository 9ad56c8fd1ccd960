"""Allocation of ephemeral ports for client URLs that specify port 0."""

import dataclasses
import socket
from collections.abc import Iterable

from twistedetcd.config import Config, address
from twistedetcd.errors import MemberError


def allocate_free_client_ports(config: Config) -> tuple[Config, list[socket.socket]]:
    """
    Allocate a free port for each ``--listen-client-urls`` entry with port 0.

    An ``--advertise-client-urls`` entry with port 0 gets the identical listen URL's port, or else the first.

    Returns:
        The updated configuration, and sockets that reserve the ports until the member listens on them.

    Raises:
        MemberError: There is no free port.
    """
    reserved_sockets: list[socket.socket] = []
    allocated_urls: dict[str, str] = {}
    ports: list[int] = []
    for url in config.listen_client_urls:
        parsed = address(url)
        if parsed.port or parsed.path:
            continue
        family = socket.AF_INET6 if ":" in parsed.host else socket.AF_INET
        holder = socket.socket(family, socket.SOCK_STREAM)
        reserved_sockets.append(holder)
        try:
            holder.bind((parsed.host, 0))
        except OSError as error:
            for reserved in reserved_sockets:
                reserved.close()
            raise MemberError(f"cannot listen on {parsed.host}:0: {error.strerror}") from error
        ports.append(holder.getsockname()[1])
        allocated_urls[url] = _replace_url_port(url, ports[-1])
    if not allocated_urls:
        return config, reserved_sockets

    def url_with_allocated_port(url: str) -> str:
        if url in allocated_urls:
            return allocated_urls[url]
        needs_port = not address(url).port and not address(url).path
        return _replace_url_port(url, ports[0]) if needs_port else url

    return dataclasses.replace(
        config,
        listen_client_urls=_sorted_unique_urls(
            allocated_urls.get(url, url) for url in config.listen_client_urls
        ),
        advertise_client_urls=_sorted_unique_urls(
            url_with_allocated_port(url) for url in config.advertise_client_urls
        ),
    ), reserved_sockets


def _replace_url_port(url: str, port: int) -> str:
    return f"{url.removesuffix('/').removesuffix(':0')}:{port}"


def _sorted_unique_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Return the URLs sorted and deduplicated, as ``Config`` stores them."""
    return tuple(sorted(set(urls)))
