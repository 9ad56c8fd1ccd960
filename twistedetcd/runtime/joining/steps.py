"""The steps of a member's life that the search for its cluster takes in between."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from twistedetcd.member_data.initial_cluster import JoinInfo


class JoinSteps(NamedTuple):
    """What a run lends to the code that finds its member a cluster, or data."""

    on_waiting: Callable[[str], None]
    """Called with an `AwaitedStep` before the member waits for it."""
    lock_data_directory: Callable[[], Awaitable[bool]]
    """Locks the directory that is at the member's path now, and returns whether that had to wait."""
    open_member: Callable[[JoinInfo | None], Awaitable[None]]
    """Opens and starts the member, given its place in the cluster if it has no WAL."""
    raise_if_stopping: Callable[[], None]
    """Raises `StoppedError` once the application has asked for a stop."""
