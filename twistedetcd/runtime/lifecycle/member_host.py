"""What a member's life cycle needs from its machine: real in ``local_host``, or simulated."""

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IFiles
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.runtime.assembly.member import MemberAssembly
from twistedetcd.runtime.joining.auto.reopening import LastFailure
from twistedetcd.runtime.joining.steps import JoinSteps
from twistedetcd.runtime.lifecycle.resources import Resources
from twistedetcd.server.host_kind import HostKind
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger


class OpenMember(Protocol):
    """An assembled member, and its client ports."""

    @property
    def assembly(self) -> MemberAssembly:
        """The member's components."""

    async def listen_for_clients(self) -> None:
        """Open the client ports, or raise `MemberError`."""

    def close_client_ports(self) -> object:
        """Stop listening.  A returned Deferred fires once the calls in flight have ended."""

    def end_grace_period(self) -> None:
        """Make `close_client_ports` abort the calls in flight."""

    def disconnect(self) -> Deferred[Any]:
        """Make a failed member look dead to its peers and clients, although its process continues."""


class MemberHost(Protocol):
    """
    The machine on which one service runs its member.  The same host serves every start of that service.

    Attributes:
        reactor: Schedules monotonic timers, from the first `prepare` on.
        kind: The kind of program that runs the member.
    """

    reactor: Any
    kind: HostKind

    @property
    def config(self) -> Config:
        """The configuration, including the peers, addresses and ports that starts have discovered so far."""

    @property
    def files(self) -> IFiles:
        """The file system."""

    def prepare(self) -> None:
        """Prepare for a run, or raise `MemberError`.  `release` undoes it."""

    def try_lock(self) -> MemberError | None:
        """
        Lock the data directory until `release`, or return the error if another program holds the lock.

        Call this again after any wait, because the path may lead to another directory by then.
        """

    def holds_directory(self) -> bool:
        """Return whether the path still leads to the directory that is locked."""

    def can_open_at_once(self) -> bool:
        """Return whether to `open` the member without `join`, which may have to wait for other members."""

    async def join(self, steps: JoinSteps, last_failure: LastFailure | None) -> None:
        """If necessary, find a cluster to join or a backup to restore; then call ``steps.open_member``."""

    def open(
        self, join_info: JoinInfo | None, resources: Resources, on_failure: Callable[[Failure], None]
    ) -> OpenMember:
        """Assemble a member without starting it.  ``resources`` gets all that is opened, even on an error."""

    def may_reopen(self, error: Exception) -> bool:
        """Return whether an open member can recover from an error by joining again."""

    def release(self) -> None:
        """Unlock the data directory, once no member is open.  May be called more than once."""


def log_member_event(log: Logger, message: str, config: Config, **details: str) -> None:
    """Log a start or a stop, with the fields that identify the member."""
    log_event(
        log.info,
        message,
        **details,
        name=config.name,
        data_dir=config.data_dir,
        listen_peer_urls=list(config.listen_peer_urls),
        listen_client_urls=list(config.listen_client_urls),
        advertise_client_urls=list(config.advertise_client_urls),
        backend=config.backend,
    )
