"""What a member without usable data needs while it waits for the seeds: the network, queries and its log."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from itertools import combinations
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedetcd.cluster.urls import are_equivalent_urls
from twistedetcd.config import Config
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.interfaces import IFile, IFiles
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.server.auto.messages import (
    ChangeRequest,
    ChangeResponse,
    Outcome,
    PeerURLs,
    Requester,
    RequestError,
    Responder,
    SendFunction,
    State,
    Status,
    Statuses,
)
from twistedetcd.server.auto.recognition import (
    describe_history,
    describe_wrong_process,
    have_common_url,
    have_different_histories,
    member_at,
)
from twistedetcd.server.auto.seeds import Seeds
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.startup.restoring.environment import RestoreEnvironment

RETRY_SECONDS = 0.5
REPEAT_LOG_SECONDS = 60.0
"""How often an unchanged reason for waiting is logged again."""
_log = Logger()


class WaitingResponder(Responder, Protocol):
    """Serves the peer port of a member without usable data."""

    def dialed(self) -> None:
        """Note that a member of some cluster has tried to open a Raft connection."""


class AutoEnvironment(NamedTuple):
    """The machine on which a member waits: real in `twistedetcd.service`, simulated in tests."""

    clock: IReactorTime
    files: IFiles
    randrange: Callable[[int], int]
    send: SendFunction
    listen: Callable[[WaitingResponder], Callable[[], Deferred[object]]]
    """Serves the peer URLs, or raises `MemberError`.  Returns a function that closes them again."""
    actions: AutomaticActions
    on_waiting: Callable[[str], None] = lambda step: None
    """Called with ``"lock"``, ``"seeds"``, ``"backup"`` or ``"quiet"`` before the member waits for them."""
    backups: RestoreEnvironment | None = None


class InProgress(MustWait):
    """The member waits only for its own work, which needs no operator."""


class WaitLog:
    """Logs why a member waits, unless it has just done so."""

    def __init__(self, clock: IReactorTime) -> None:
        self._clock = clock
        self._logged_at: dict[str, float] = {}

    @property
    def has_waited(self) -> bool:
        """Whether `wait` was called."""
        return bool(self._logged_at)

    async def wait(self, goal: str, cause: str | MustWait, seconds: float = RETRY_SECONDS) -> None:
        """Log the reason, and pause before the next attempt."""
        now, reason = self._clock.seconds(), str(cause)
        self._logged_at = {text: at for text, at in self._logged_at.items() if now - at < REPEAT_LOG_SECONDS}
        if reason not in self._logged_at:
            self._logged_at[reason] = now
            if isinstance(cause, InProgress):
                _log.info("{reason}", reason=reason)
            else:
                _log.warn("waiting to {goal}: {reason}", goal=goal, reason=reason)
        await deferLater(self._clock, seconds)


async def lock_directory(directory: DataDirectory, environment: AutoEnvironment) -> tuple[IFile, bool]:
    """Take the lock that protects a directory while it has no open WAL.  Return whether that had to wait."""
    files, has_waited = directory.files, False
    while True:
        make_directory(files, directory.member)
        with suppress(FileExistsError):
            files.open(directory.enrollment_lock_path, create=True).close()
        file = files.open(directory.enrollment_lock_path)
        try:
            file.lock()
        except BlockingIOError:
            file.close()
        else:
            return file, has_waited
        if not has_waited:
            has_waited = True
            _log.warn("data directory {path} is in use by another process; waiting", path=directory.path)
            environment.on_waiting("lock")
        await deferLater(environment.clock, RETRY_SECONDS)


class SeedClient:
    """
    A waiting member's requests to the seeds.

    Attributes:
        seeds: The seeds, which may include this member.
        local_urls: This member's peer URLs.
        requester: Sends single requests.
    """

    def __init__(self, config: Config, environment: AutoEnvironment) -> None:
        self.seeds = Seeds(config.initial_cluster.values())
        self.local_urls = config.initial_advertise_peer_urls
        self._token = config.initial_cluster_token
        self._environment = environment
        self.requester = Requester(environment.clock, environment.send)
        self._wait_log = WaitLog(environment.clock)
        self._attempts = 0

    @asynccontextmanager
    async def listening(self, responder: WaitingResponder) -> AsyncIterator[None]:
        """Serve the peer URLs for the duration of the context."""
        self._environment.on_waiting("seeds")
        stop = self._environment.listen(responder)
        try:
            yield
        finally:
            await stop()

    def local_status(self, state: State, identity: str) -> Status:
        """Return this member's response to a status request."""
        return Status(state, identity, self._token, self.seeds.all_urls, peer_urls=self.local_urls)

    async def statuses(
        self,
        identity: str,
        reserve: bool = False,
        more: Iterable[PeerURLs] = (),
        member_id: int = 0,
        trusted_cluster_id: int = 0,
    ) -> Statuses:
        """
        Ask all other seeds at once.  A response from another process than the one that was meant is an error.

        Args:
            identity: This process's identity.
            reserve: Whether to reserve the empty seeds for it.
            more: Further members to ask.
            member_id: The member about whose removal to ask.
            trusted_cluster_id: A cluster whose members' responses count, whatever their seeds.
        """
        local = self.local_status(State.STARTING, identity)

        async def ask(urls: PeerURLs) -> Status:
            status = await self.requester.status(urls, identity if reserve else "", member_id)
            if trusted_cluster_id and status.cluster_id == trusted_cluster_id:
                return status
            if reason := describe_wrong_process(local, status, urls):
                raise RequestError(reason)
            return status

        targets = list(self.seeds.peer_urls)
        targets += [urls for urls in more if not have_common_url(urls, self.seeds.all_urls)]
        others = [urls for urls in targets if not are_equivalent_urls(urls, self.local_urls)]
        return await self.requester.ask_all(others, ask)

    def choose_member(self, members: Mapping[PeerURLs, Status]) -> tuple[PeerURLs, Status]:
        """Return another of the running members each time, since any may be cut off from the leader."""
        if any(have_different_histories(*pair) for pair in combinations(members.values(), 2)):
            clusters = ", ".join(f"{urls[0]} to {describe_history(one)}" for urls, one in members.items())
            raise MustWait(f"the seeds belong to different clusters: {clusters}; stop those of the wrong one")
        self._attempts += 1
        return list(members.items())[self._attempts % len(members)]

    def find_predecessor(self, status: Status) -> int:
        """Return the ID of the member that a seed lists at this member's peer URLs, or 0."""
        member = member_at(status.members, self.local_urls)
        return 0 if member is None else member.id

    async def change(self, through: PeerURLs, request: ChangeRequest) -> ChangeResponse:
        """Ask the leader for a change; raise `MustWait` unless it was made."""
        try:
            response = await self.requester.change(
                through, request._replace(peer_urls=self.local_urls, token=self._token)
            )
        except RequestError as error:
            raise MustWait(f"{through[0]} did not respond: {error}") from error
        if response.outcome == Outcome.WAIT:
            raise MustWait(response.reason)
        return response

    async def wait(self, goal: str, reason: str | MustWait) -> None:
        """Log why this member waits, and pause before the next attempt."""
        await self._wait_log.wait(goal, reason)


def running_members(statuses: Statuses) -> dict[PeerURLs, Status]:
    """Return the responses of the seeds that are members of a cluster."""
    return {
        urls: status
        for urls, status in statuses.items()
        if isinstance(status, Status) and status.state == State.MEMBER
    }


_STATE_DESCRIPTIONS: Mapping[str, str] = {
    State.MEMBER: "belongs to another cluster",
    State.HELD: "has restored or recovered data, which it does not serve yet",
    State.DAMAGED: "has damaged data, which only a quorum can replace",
    State.DIALED: "is being dialed by a member of an existing cluster",
    State.STARTING: "is waiting to see whether a member of an existing cluster dials it",
    State.EMPTY: "is empty",
    State.RESTORABLE: "is empty, and has --restore-if-empty",
    State.NO_BACKUP: "is empty, has --restore-if-empty, and has found no backup",
}


def describe_seeds(statuses: Statuses) -> str:
    """Describe the seeds' responses for the log."""
    return "; ".join(
        f"seed {urls[0]} {_STATE_DESCRIPTIONS.get(status.state, 'is in an unknown state')}"
        if isinstance(status, Status)
        else f"seed {urls[0]} gives no usable response: {status}"
        for urls, status in statuses.items()
    )
