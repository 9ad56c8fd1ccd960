"""What a member needs while it waits for the seeds or a backup: its environment, its lock and its log."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.interfaces import IFile, IFiles
from twistedetcd.runtime.joining.awaited_step import AwaitedStep
from twistedetcd.runtime.joining.restore_environment import RestoreEnvironment
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.server.auto.messages import (
    Responder,
    SendFunction,
)
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.util.log_events import routine
from twistedetcd.util.logger import Logger

RETRY_SECONDS = 0.5
REPEAT_LOG_SECONDS = 60.0
"""How often an unchanged reason for waiting is logged again."""
_log = Logger()


class WaitingResponder(Responder, Protocol):
    """Serves the peer port of a member without usable data."""

    def dialed(self) -> None:
        """Note that a member of some cluster has tried to open a Raft connection."""


class AutoEnvironment(NamedTuple):
    """The clock, files and network of a member that has not opened: real in ``unattended``, or simulated."""

    clock: IReactorTime
    files: IFiles
    randrange: Callable[[int], int]
    send: SendFunction
    listen: Callable[[WaitingResponder], Callable[[], Deferred[object]]]
    """Serves the peer URLs, or raises `MemberError`.  Returns a function that closes them again."""
    actions: AutomaticActions
    on_waiting: Callable[[str], None] = lambda step: None
    """Called with an `AwaitedStep` before the member waits for it."""
    backups: RestoreEnvironment | None = None
    lock_data_directory: Callable[[], Awaitable[bool]] = lambda: succeed(False)
    """Locks the directory that is at the member's path now, and returns whether that had to wait."""


class InProgress(MustWait):
    """The member waits only for its own work, which needs no operator."""


class NeedsOperator(MustWait):
    """A wait that no normal start has, so it is a real warning from the first moment, and never routine."""


class WaitLog:
    """
    Logs why a member waits, and repeats an unchanged reason only every `REPEAT_LOG_SECONDS`.

    Args:
        routine_seconds: How long a normal start may wait.  Until then, reasons are logged as `routine`.  A
            reason that lasts longer is logged again as a real warning.
    """

    def __init__(self, clock: IReactorTime, routine_seconds: float = 0.0) -> None:
        self._clock = clock
        self._routine_until = clock.seconds() + routine_seconds
        self._routine_reasons: set[str] = set()
        self._logged_at: dict[str, float] = {}

    @property
    def has_waited(self) -> bool:
        return bool(self._logged_at)

    async def wait(self, goal: str, cause: str | MustWait, seconds: float = RETRY_SECONDS) -> None:
        """Log the reason, and pause before the next attempt."""
        now, reason = self._clock.seconds(), str(cause)
        is_routine = now < self._routine_until and not isinstance(cause, NeedsOperator | InProgress)
        if is_routine:
            self._routine_reasons.add(reason)
        elif reason in self._routine_reasons:
            self._routine_reasons.remove(reason)
            self._logged_at.pop(reason, None)
        self._logged_at = {text: at for text, at in self._logged_at.items() if now - at < REPEAT_LOG_SECONDS}
        if reason not in self._logged_at:
            self._logged_at[reason] = now
            if isinstance(cause, InProgress):
                _log.info("{reason}", reason=reason)
            else:
                warn = routine(_log.warn) if is_routine else _log.warn
                warn("waiting to {goal}: {reason}", goal=goal, reason=reason)
        await deferLater(self._clock, seconds)


async def lock_enrollment(directory: DataDirectory, environment: AutoEnvironment) -> tuple[IFile, bool]:
    """
    Lock a file that keeps a second process out while no WAL is open.  Return it, and whether this waited.

    The lock on the data directory has the same purpose, but some file systems cannot lock a directory.
    """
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
            environment.on_waiting(AwaitedStep.DIRECTORY_LOCK)
        await deferLater(environment.clock, RETRY_SECONDS)
