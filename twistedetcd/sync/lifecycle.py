"""Creates blocking clients and embedded members."""

from __future__ import annotations

from collections.abc import (
    Generator,
    Iterable,
)
from contextlib import contextmanager
from typing import NamedTuple, Unpack

from twistedetcd.bridge.session import EmbeddedMember, open_session_per_process
from twistedetcd.client.client import ConnectOptions
from twistedetcd.config import Config
from twistedetcd.config.options import Options
from twistedetcd.sync.client import Client
from twistedetcd.sync.jobs import wait_for_reactor_job


def connect(endpoints: str | Iterable[str] = "127.0.0.1:2379", **options: Unpack[ConnectOptions]) -> Client:
    """
    Return a client that connects on first use.  Close it, or use ``with``, to stop its thread.

    Args:
        endpoints: ``HOST:PORT`` addresses or URLs, as a list or separated by commas.
        options: ``user`` and ``password``; ``tls``; the RPC timeout ``call_seconds``; ``sync_seconds``, to
            refresh the endpoints from the member list; ``requires_leader``; ``message_bytes_max``.
    """
    return Client(open_session_per_process(endpoints, options))


class Member(NamedTuple):
    """An embedded member: its in-process ``client``, which has every permission, and its client ``urls``."""

    client: Client
    urls: tuple[str, ...]

    @property
    def url(self) -> str:
        """The first client URL."""
        return self.urls[0]


@contextmanager
def serve(config: Config | None = None, **options: Unpack[Options]) -> Generator[Member, None, None]:
    """
    Run a member in a background thread for the duration of a ``with`` block.

    Args:
        config: The member's configuration, instead of ``options``.
        options: Flag names with underscores, such as ``data_dir="mine"``.

    Raises:
        ConfigError: An option is invalid.
        MemberError: The member could not start, or had to stop during the block.
    """
    member = EmbeddedMember(config, options)
    try:
        yield Member(Client(wait_for_reactor_job(member.start())), member.urls)
    finally:
        if not member.thread.is_in_forked_child:
            member.stop()
            member.thread.join()
