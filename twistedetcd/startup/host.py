"""The machine that a member runs on: real in `twistedetcd.service`, simulated in `twistedetcd.testing`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from twisted.internet.defer import execute
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.api.interceptors.audit import Log
from twistedetcd.api.security.identity import Identity
from twistedetcd.interfaces import (
    IBackend,
    ICallLink,
    IFiles,
    IPeerTransport,
    RunInThread,
)
from twistedetcd.protocols.yielding import GiveWay, keep_on
from twistedetcd.server.member import EtcdServer
from twistedetcd.server.storage.defragmentation import Replacement
from twistedetcd.startup.initial_cluster import JoinInfo
from twistedetcd.wal.opening import LogOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """What a member runs on."""

    clock: IReactorTime
    """For timers, deadlines and leases: a monotonic one."""
    wall: Callable[[], float]
    """The machine's wall clock, in seconds of Unix time, to be compared with those of the other members."""
    files: IFiles
    """Where log and snapshots are."""
    open_backend: Callable[[str], IBackend]
    """Opens the engine in an existing directory."""
    log_options: Callable[[str, Callable[[], bool]], LogOptions]
    """
    Returns how to keep the log, given an existing directory on its disk, and a function that returns whether
    the engine writes so much that the disk is busy.
    """
    run_in_writer: RunInThread
    """The one thread that writes to the engine."""
    run_in_worker: RunInThread
    """Runs whatever else blocks."""
    draw: Callable[[int], int]
    """
    A `random.randrange` that nobody can guess, for election timeouts, ids that no earlier run of the member
    used, tokens and salts.
    """
    jitter: Callable[[], float]
    """A `random.random`, for what should not happen at the same time everywhere."""
    transport: IPeerTransport
    """Carries messages to the other members."""
    failed: Callable[[Failure], None]
    """Called when the member had to stop by itself."""
    joined: JoinInfo | None = None
    """The member's place in the cluster that it joins; see `twistedetcd.startup.disk.must_join`."""
    replacement: Callable[[str], Replacement] | None = None
    """Makes a new engine beside the one in a directory, for a defragmentation."""
    busy_polls: int = 0
    """As ``polls`` of `Turn`."""
    run_in_hasher: RunInThread = execute
    """Runs what takes a core for long: the hashes of passwords."""
    audit: Log | None = None
    """Where the audit log goes, if there is one."""
    call_links: Sequence[Callable[[EtcdServer, Identity], ICallLink]] = ()
    """Make further links of the chain around each call; they come before those of ours."""
    give_way: GiveWay = keep_on
    """As ``give_way`` of `Turn`."""
