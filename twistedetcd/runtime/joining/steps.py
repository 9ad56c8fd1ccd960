"""The callbacks through which the code that joins a cluster locks, opens and starts its member."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from twistedetcd.member_data.initial_cluster import JoinInfo


class JoinSteps(NamedTuple):
    """The operations of a ``MemberRun`` that the search for a cluster or a backup may call."""

    on_waiting: Callable[[str], None]
    """Called with an `AwaitedStep` before the member waits for it."""
    lock_data_directory: Callable[[], Awaitable[bool]]
    """Locks the directory that is at the member's path now, and returns whether that had to wait."""
    open_member: Callable[[JoinInfo | None], Awaitable[None]]
    """Opens and starts the member.  A member that joins is given its ID and its cluster's members."""
    raise_if_stopping: Callable[[], None]
    """Raises `StoppedError` once the application has asked for a stop."""
