"""A simulated member process, from startup to shutdown or crash."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import MemberError, MemberRemovedError, StoppedError
from twistedetcd.failures import is_system_error
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.startup.assembly import MemberAssembly
from twistedetcd.startup.host import HostEnvironment
from twistedetcd.testing.clock import MachineClock
from twistedetcd.testing.simulation.applications import WallClockReactor, monotonic_timers
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.testing.simulation.replacement import JournalReplacementStore, remove_inactive_journals
from twistedetcd.testing.simulation.store_monitor import StoreMonitor
from twistedetcd.testing.simulation.threads import SimulatedThreads
from twistedetcd.testing.simulation.voters import voter_mismatch
from twistedetcd.wal.opening import LogOptions

if TYPE_CHECKING:
    from twistedetcd.testing.simulation.calls import ServerSideCall
    from twistedetcd.testing.simulation.machine import Machine

WAL_SEGMENT_BYTES = 32 * 1024
"""The WAL segment size, kept small to exercise segment rotation."""
RETAINED_ENTRY_BYTES = 8 * 1024
"""Bytes of applied entries retained at startup, kept small so that lagging peers may need a snapshot."""
INITIAL_UPTIME_SECONDS_MAX = 1_000_000.0
"""Maximum initial value of the monotonic clock, randomized to expose durable state that depends on it."""


class ConnectedClient(Protocol):
    """A client that is connected to the member."""

    def member_exited(self) -> None:
        """Handle the loss of the connection to the member."""


class MemberProcess:
    """
    One run of a member process on a simulated machine.

    Args:
        machine: The machine.

    Attributes:
        clock: The monotonic clock that schedules all of this process's work.
        reactor: The embedding application's reactor, or ``None`` for a standalone member.
        assembly: The member; ``None`` until it has read its disk.
        peer_transport: Its connection to the peer network.
        wal_thread: Syncs the WAL, unless the reactor does; ``None`` before startup.
        worker_threads: Do all other blocking work; ``None`` before startup.
        backend_thread: Writes to the backend; ``None`` before startup.
        store_monitor: Checks who uses the store; ``None`` before startup.
        is_serving: Whether clients can be served.
        has_exited: Whether the process has ended; any remaining work has no visible effect.
        connected_clients: The connected clients, in a dict for deterministic order.
        on_call: Callbacks for each call, with its path and unary request, before its handler gets it.
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.number = machine.start_count
        self.clock = MachineClock(
            machine.world.clock, machine.clock_rate, machine.random.uniform(0.0, INITIAL_UPTIME_SECONDS_MAX)
        )
        self.clock.failed = self._report_unhandled_exception
        self.reactor: WallClockReactor | None = None
        if machine.is_embedded:
            self.reactor = WallClockReactor(self.clock, machine.wall_clock_offset)
        self.assembly: MemberAssembly | None = None
        self.wal_thread: SimulatedThreads | None = None
        self.worker_threads: SimulatedThreads | None = None
        self.backend_thread: SimulatedThreads | None = None
        self.store_monitor: StoreMonitor | None = None
        self.is_serving = self.has_exited = False
        self.connected_clients: dict[ConnectedClient, None] = {}
        self.on_call: list[Callable[[ServerSideCall, str, bytes | None], None]] = []
        self._exit_cleanup_callbacks: list[Callable[[], object]] = []
        self._is_stopping = False
        self.peer_transport = machine.world.network.transport(machine.member_id, self.clock)

    def __repr__(self) -> str:
        return "serving" if self.is_serving else "starting"

    def begin(self) -> None:
        """Schedule the member's startup."""
        self.clock.callLater(0, self._start_member)

    def _start_member(self) -> None:
        try:
            self._open_member(self.machine.join_info_if_needed())
        except (MemberRemovedError, MemberError, OSError) as error:
            if isinstance(error, OSError) and not is_system_error(error):
                raise
            self._exit_on_error(error)

    def _open_member(self, joined: JoinInfo | None) -> None:
        machine, host = self.machine, self._build_member_host(joined)
        self.assembly = assembly = MemberAssembly(machine.config, host, self._exit_cleanup_callbacks)
        remove_inactive_journals(assembly.disk.directory.store)
        assembly.member.apply_loop.on_raft_entry.append(self._check_voters_match_membership)
        assembly.member.apply_loop.on_backlog_applied.append(self._check_voters_match_membership)
        self.store_monitor = StoreMonitor(self)
        machine.world.assembled(self)
        assembly.start().addCallbacks(self._on_member_ready, self._on_startup_failure)

    def _build_member_host(self, joined: JoinInfo | None) -> HostEnvironment:
        machine, files, layout = self.machine, self.machine.files, self.machine.page_layout
        clock = self.clock if self.reactor is None else monotonic_timers(self.reactor, self.clock)
        # Seed each process separately, so that its randomness is independent of the previous one's.
        random = machine.world.random(f"life {self.number} of {machine.name}")
        self.worker_threads = worker = SimulatedThreads(self.clock, files, random, 2)
        self.wal_thread = SimulatedThreads(self.clock, files, random, 1) if machine.sync_in_thread else None
        self.backend_thread = SimulatedThreads(self.clock, files, random, 1)
        return HostEnvironment(
            clock=clock,
            wall_clock=machine.read_wall_clock,
            files=files,
            open_backend=lambda directory: (
                MemoryBackend()
                if machine.has_volatile_backend
                else JournalBackend(files, directory, layout=layout)
            ),
            create_replacement_store=lambda directory: JournalReplacementStore(
                files, directory, machine.has_volatile_backend, layout
            ),
            find_received_store=partial(JournalReplacementStore.find_snapshot, layout=layout),
            build_wal_options=lambda directory, busy: LogOptions(
                run_in_worker=worker,
                run_sync=self.wal_thread,
                segment_bytes=WAL_SEGMENT_BYTES,
                applied_bytes=RETAINED_ENTRY_BYTES,
                # A simulated task takes no time while it runs, but the WAL must measure its fsyncs.
                seconds=lambda: clock.seconds() + files.total_latency_seconds,
            ),
            run_in_backend_writer=self.backend_thread,
            run_in_worker=worker,
            randrange=random.randrange,
            jitter=random.random,
            transport=self.peer_transport,
            catch_up_limits=machine.world.catch_up_limits,
            join_info=joined,
            backups=machine.world.create_backup_environment(self),
            on_failure=lambda failure: self._exit_on_error(failure.value),
            owns_process=not machine.is_embedded,
        )

    def _on_member_ready(self, _: None) -> None:
        self.is_serving = True
        self.machine.note("serves clients")
        # A snapshot may just have arrived, whose configuration Raft has already taken over.
        assert self.assembly is not None, "a serving member must be initialized"
        member = self.assembly.member
        if mismatch := voter_mismatch(member, member.clustering.role.configuration):
            self.machine.world.problem(self.machine.name, mismatch)
        for callback in self.machine.world.on_ready:
            callback(self)

    def _check_voters_match_membership(self, *_: object) -> None:
        """Check Raft's configuration whenever it may have changed. Startup replays it step by step."""
        if self.is_serving and self.assembly is not None and (text := voter_mismatch(self.assembly.member)):
            self.machine.world.problem(self.machine.name, text)

    def _on_startup_failure(self, failure: Failure) -> None:
        if not (self.has_exited or self._is_stopping):
            self._exit_on_error(failure.value)

    def _exit_on_error(self, error: BaseException | None) -> None:
        """Schedule the process's exit after a fatal error, and report the error if it is unexpected."""
        if self.has_exited or self._is_stopping:
            return
        self._is_stopping = True
        self.is_serving = False
        machine = self.machine
        text = f"{type(error).__name__}: {error}"
        if isinstance(error, MemberRemovedError):
            machine.stopped_after_removal = machine.is_restart_disabled = True
        elif not machine.expected_failure_reason:
            machine.world.problem(machine.name, f"member exited unexpectedly: {text}")
        self.clock.callLater(0, machine.exited, f"{text} ({machine.expected_failure_reason or 'unexpected'})")

    def _report_unhandled_exception(self) -> None:
        """Report an exception that a reactor would have logged; called in the ``except`` clause."""
        if not self.has_exited:
            failure = Failure()
            self.machine.world.problem(self.machine.name, f"raised: {failure.getTraceback()}")

    def stop(self) -> None:
        """Schedule a graceful shutdown."""
        self.clock.callLater(0, self._stop_member)

    def _stop_member(self) -> None:
        if self._is_stopping or self.assembly is None or not self.is_serving:
            return
        self._is_stopping = True
        self.is_serving = False
        Deferred.fromCoroutine(self.assembly.stop()).addBoth(self._on_member_stopped)

    def _on_member_stopped(self, result: object) -> None:
        machine = self.machine
        if isinstance(result, Failure) and not (
            machine.expected_failure_reason
            and (result.check(MemberError, StoppedError) or is_system_error(result.value))
        ):
            machine.world.problem(machine.name, f"member failed to shut down: {result.getTraceback()}")
        while self._exit_cleanup_callbacks and not self.has_exited:
            try:
                self._exit_cleanup_callbacks.pop()()
            except OSError as error:
                # The process has exited if power was lost while closing.
                if not (is_system_error(error) and (machine.expected_failure_reason or self.has_exited)):
                    machine.world.problem(machine.name, f"failed to close a resource: {error}")
        if not self.has_exited:
            machine.exited("shutdown was requested")

    def end(self) -> None:
        """Terminate the process immediately and drop its connections."""
        if not self.has_exited:
            self.has_exited = True
            self.is_serving = False
            self.clock.stop()
            self.machine.world.network.detach(self.machine.member_id, self.peer_transport)
            self._disconnect_clients()

    def _disconnect_clients(self) -> None:
        connected, self.connected_clients = self.connected_clients, {}
        for client in connected:
            client.member_exited()
