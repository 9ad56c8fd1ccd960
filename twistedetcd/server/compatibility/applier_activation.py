"""
What a member does while the cluster has not activated its ``--applier``.

A new or restored cluster has no active applier until the leader has polled the members, so the first writes
would bypass it.  A starting member therefore waits before it serves clients.  The wait has a limit, because
an applier is added by a rolling restart, in which the first members must serve before the last one has it.
"""

from collections.abc import Callable, Iterator

from twisted.internet.interfaces import IReactorTime

from twistedetcd.cluster.appliers import AgreedAppliers
from twistedetcd.cluster.members import Cluster
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.server.warning_list import MemberWarning, WarningKind
from twistedetcd.util.timer import Timer


def is_applier_inactive(wanted: str, agreed: AgreedAppliers) -> bool:
    """Return whether a member has result-changing plugins, ``wanted``, that its cluster does not run."""
    return bool(wanted) and wanted != agreed.plugins


class ApplierActivation:
    """
    Delays a starting member until its ``wanted`` plugins are active, and warns if it serves without them.

    Args:
        wait_seconds_max: The limit of the delay, counted from when the member first knows a leader.

    Attributes:
        on_wait_expired: Called when the delay has reached its limit.
    """

    def __init__(self, clock: IReactorTime, cluster: Cluster, wanted: str, wait_seconds_max: float) -> None:
        self._clock = clock
        self._cluster = cluster
        self._wanted = wanted
        self._wait_seconds_max = wait_seconds_max
        self._wait_timer = Timer(clock)
        self._wait_started_at: float | None = None
        self._may_wait = bool(wanted)
        self._is_serving = False
        self.on_wait_expired: list[Callable[[], None]] = []

    @property
    def is_inactive(self) -> bool:
        """Whether the cluster, as far as this member has applied its log, does not run the plugins."""
        return is_applier_inactive(self._wanted, self._cluster.agreed_appliers)

    @property
    def wait_seconds_left(self) -> float:
        """For how long, at most, the member will still delay serving once it knows a leader."""
        if not self.not_ready_reason():
            return 0.0
        waited = 0.0 if self._wait_started_at is None else self._clock.seconds() - self._wait_started_at
        return max(0.0, self._wait_seconds_max - waited)

    def not_ready_reason(self) -> str:
        """Return why the member must not serve clients yet, or an empty string."""
        if self._may_wait and self.is_inactive:
            return f"the cluster has not activated --applier={self._wanted!r} yet"
        return ""

    def on_leader_changed(self, leader_id: int) -> None:
        """Start the limit of the delay at the first leader; later elections do not extend it."""
        if self._may_wait and leader_id != NO_MEMBER and self._wait_started_at is None:
            self._wait_started_at = self._clock.seconds()
            self._wait_timer.start(self._wait_seconds_max, self._expire_wait)

    def on_serving(self) -> None:
        """End the delay for good, because the member has become ready."""
        self._may_wait = False
        self._is_serving = True
        self.stop()

    def stop(self) -> None:
        """Cancel the timer."""
        self._wait_timer.stop()

    def _expire_wait(self) -> None:
        self._may_wait = False
        for callback in self.on_wait_expired:
            callback()

    def warnings(self) -> Iterator[MemberWarning]:
        """Warn while the member serves without its plugins."""
        # A member that is still catching up may not have reached the entry that activated them.
        if self._is_serving and self.is_inactive:
            yield MemberWarning(
                WarningKind.APPLIER,
                f"The cluster has not activated --applier={self._wanted!r}, so writes bypass it. "
                "Run all members with the same --applier, and check that the leader can reach each of them.",
            )
