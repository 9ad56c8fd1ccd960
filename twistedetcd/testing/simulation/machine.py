"""A simulated machine with its own disk, clock and threads, which runs one member."""

import errno
import os
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

from twistedetcd.cluster.member import member_id
from twistedetcd.config import Config
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.interfaces import IFiles
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.member_data.wal_selection import is_first_start
from twistedetcd.schema import KEY
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.testing.simulation.pages import PageLayout
from twistedetcd.testing.simulation.process import MemberProcess
from twistedetcd.testing.simulation.world import World
from twistedetcd.wal.record import CRC
from twistedetcd.wal.scanner import RecordScanner

WALL_CLOCK_START_SECONDS = 1_700_000_000.0
"""The base Unix time of simulated wall clocks."""


@dataclass
class DiskLatency:
    """
    A simulated disk's latencies, in seconds.

    Attributes:
        mean_sync_seconds: Mean fsync latency.
        write_seconds: Latency of every other modification.
    """

    mean_sync_seconds: float = 0.002
    write_seconds: float = 0.00005


class PowerCutError(OSError):
    """A disk operation failed because the simulated machine lost power."""


class Machine:
    """
    A simulated host that runs one member, keeps its disk across restarts, and can inject faults.

    Args:
        world: The simulation environment that all hosts share.
        config: The configuration of the member on this host.
        sync_in_thread: Whether the WAL is fsynced in a thread.
        number: The member ID, or ``None`` to derive it from the initial cluster in ``config``.
        fetch_join_info: Callable that returns the cluster ID and member list when the member joins a cluster.

    Attributes:
        member_id: The id of its member.
        files: Its disk.
        process: The running member process, or ``None``.
        start_count: Number of times the member has started.
        base_disk_latency: How fast its disk is.
        disk_error: The errno with which disk writes fail, or ``None``.
        has_had_disk_error: Whether that has happened since the member started.
        expected_failure_reason: The reason why a fatal error is expected, or empty if none is.
        is_embedded: Whether the member is embedded in an application with a wall-clock reactor.
        wall_clock_offset: How far the wall clock is ahead of the simulated time.
        wall_clock_offsets: Each value that this offset has had, with the simulated time at which it was set.
        is_restart_disabled: Whether automatic restart is disabled.
        has_volatile_backend: Whether the backend is in memory only, so that recovery relies on the WAL.
        page_layout: The pages of its backend, from the next start; ``None`` if records take only their size.
        stopped_after_removal: Whether the member stopped because peers reported its removal.
    """

    def __init__(
        self,
        world: World,
        config: Config,
        sync_in_thread: bool = True,
        number: int | None = None,
        fetch_join_info: Callable[[Machine], JoinInfo] | None = None,
    ) -> None:
        self.world = world
        self._fetch_join_info = fetch_join_info
        self.config = config
        self.name = config.name
        self.url = config.initial_advertise_peer_urls[0]
        self.sync_in_thread = sync_in_thread
        initial_member_id = member_id(config.initial_advertise_peer_urls, config.initial_cluster_token)
        self.member_id = initial_member_id if number is None else number
        self.random = world.random(f"machine {self.name}")
        self.clock_rate = 1.0 + self.random.uniform(-0.005, 0.005)
        wall = world.random(f"wall of {self.name}")
        self.is_embedded = wall.random() < 0.5
        self.wall_clock_offset = WALL_CLOCK_START_SECONDS + wall.uniform(-1.0, 1.0)
        self.wall_clock_offsets = [(0.0, self.wall_clock_offset)]
        self.base_disk_latency = DiskLatency()
        self.files = self._install_disk_hooks(SimulatedFiles(world.random(f"disk {self.name}")))
        self.process: MemberProcess | None = None
        self.start_count = 0
        self.disk_error: int | None = None
        self.has_had_disk_error = False
        self.expected_failure_reason = self._damage_reason = ""
        self.is_restart_disabled = self.stopped_after_removal = self.has_volatile_backend = False
        self.page_layout: PageLayout | None = None
        self._writes_until_power_cut: int | None = None
        self._power_cut_counts_only_syncs = self._is_only_fsync_failing = False
        self._disk_latency_factor = 1.0

    def __repr__(self) -> str:
        return f"<machine {self.name}: {self.process or 'down'}>"

    @property
    def is_serving(self) -> bool:
        """Whether the member is running and serving clients."""
        return self.process is not None and self.process.is_serving

    @property
    def applied_index(self) -> int:
        """The index of the last entry that the member has applied.  It must be running."""
        assert self.process is not None and self.process.assembly is not None, "the member must be running"
        return self.process.assembly.member.node.applied_index

    @property
    def paused(self) -> bool:
        """Whether the member process is paused."""
        return self.process is not None and self.process.clock.paused

    @property
    def has_injected_damage(self) -> bool:
        """Whether a bit of its store or WAL has been flipped."""
        return bool(self._damage_reason)

    def note(self, text: str) -> None:
        """Append a line to the simulation's event log."""
        self.world.note(self.name, text)

    def read_wall_clock(self) -> float:
        """Return the machine's Unix time, which also advances while it is down or suspended."""
        return self.world.clock.seconds() + self.wall_clock_offset

    def copy_disk_and_clock(self, original: Machine) -> None:
        """Make this machine a clone of another, from a snapshot of its disk."""
        self.files = self._install_disk_hooks(original.files.crashed(1.0))
        self.has_volatile_backend = original.has_volatile_backend
        self.wall_clock_offset = original.wall_clock_offset
        self.wall_clock_offsets = list(original.wall_clock_offsets)

    # Process lifecycle.

    def start(self) -> None:
        """Start the member from the data on its disk."""
        assert self.process is None, "the member is already running"
        if self.disk_error is None and self.files.capacity_bytes is None:
            self.expected_failure_reason = (
                "the member has not joined the cluster yet"
                if must_join_cluster(self.config, self.files)
                else self._damage_reason
            )
        self.start_count += 1
        self.has_had_disk_error = False
        self.note(f"starts (run {self.start_count})")
        self.process = self._create_process()
        self.process.begin()

    def _create_process(self) -> MemberProcess:
        return MemberProcess(self)

    def crash(self, chance: float | None = None) -> None:
        """Simulate power loss. Unsynced writes survive with probability ``chance`` (random by default)."""
        self._writes_until_power_cut = None
        if self.process is not None:
            self.note("crashes")
            self.process.end()
            self.process = None
        self.files = self._install_disk_hooks(self.files.crashed(chance))

    def wipe(self) -> None:
        """Crash the machine, and replace its disk with an empty one."""
        self.crash()
        self.note("loses its disk")
        self.files = self._install_disk_hooks(
            SimulatedFiles(self.world.random(f"disk {self.start_count} {self.name}"))
        )

    def kill(self) -> None:
        """Kill the member process. Its writes survive, but the page cache may be evicted."""
        if self.process is not None:
            self.note("is killed")
            self.process.end()
            self.process = None
        self.files.release_all_locks()
        if self.random.random() < 0.3:
            self.files.evict_page_cache()

    def stop(self) -> None:
        """Begin a graceful shutdown of the member."""
        if self.process is not None:
            self.note("is asked to stop")
            self.process.stop()

    def exited(self, reason: str) -> None:
        """Clean up after the member process has exited."""
        self.note(f"has stopped: {reason}")
        assert self.process is not None, "the member was not running"
        self.process.end()
        self.process = None
        self.files.release_all_locks()

    # Faults.

    def join_info_if_needed(self) -> JoinInfo | None:
        """
        Return the cluster information for a joining member, or ``None`` if it need not join.

        Raises:
            MemberError: No other member answers.
        """
        if self._fetch_join_info is None or not must_join_cluster(self.config, self.files):
            return None
        return self._fetch_join_info(self)

    def pause(self) -> None:
        """Pause the member process while its clock keeps running."""
        if self.process is not None:
            self.note("is paused")
            self.process.clock.pause()

    def shift_wall_clock(self, seconds: float) -> None:
        """Set the wall clock forward, or back by a negative number."""
        self.note(f"has its clock set by {seconds:.3f} s")
        self.wall_clock_offset += seconds
        self.wall_clock_offsets.append((self.world.clock.seconds(), self.wall_clock_offset))
        if self.process is not None and self.process.reactor is not None:
            self.process.reactor.shift_wall_clock(seconds)

    def suspend(self) -> None:
        """Pause the machine, and its clock with it."""
        if self.process is not None:
            self.note("is suspended")
            self.process.clock.suspend()

    def resume(self) -> None:
        """Resume a paused or suspended machine."""
        if self.process is not None:
            self.note("resumes")
            self.process.clock.resume()

    def cut_power_after(self, changes: int, only_syncs: bool = False) -> None:
        """Schedule a power loss after ``changes`` more disk writes, or fsyncs if ``only_syncs`` is set."""
        self._writes_until_power_cut, self._power_cut_counts_only_syncs = changes, only_syncs

    def fill_disk(self, free_bytes: int) -> None:
        """Limit the disk's free space to ``free_bytes``."""
        self.note(f"has {free_bytes} bytes left on its disk")
        self.expected_failure_reason = "its disk was full"
        self.files.capacity_bytes = None
        self.files.capacity_bytes = self.files.used_bytes + free_bytes

    def break_disk(self, only_syncs: bool = False) -> None:
        """Make every disk write, or only fsyncs, fail with EIO."""
        self.note(f"disk now fails every {'fsync' if only_syncs else 'write'}")
        self.expected_failure_reason = "its disk returned I/O errors"
        self.disk_error, self._is_only_fsync_failing = errno.EIO, only_syncs

    def flip_bit_in_store(self, bucket: bytes = KEY) -> bool:
        """
        Flip a bit in a random record of a bucket, whether or not the member runs; return whether it has one.

        The member notices at its next snapshot or start.
        """
        directory = DataDirectory(self.config.data_dir).store.path
        if self.process is not None and self.process.assembly is not None:
            backend = self.process.assembly.disk.backend.target
        elif self.files.exists(f"{directory}/journal"):
            backend = JournalBackend(self.files, directory)
        else:
            return False
        with closing(backend.read()) as view:
            pairs = [(key, value) for key, value in view.range(bucket, b"", None) if value]
        if not pairs:
            return False
        key, value = self.random.choice(pairs)
        self.note(f"has a flipped bit in record {key.hex()} of its store")
        self.expected_failure_reason = self._damage_reason = "its store was damaged"
        backend.write({bucket: {key: value[:-1] + bytes([value[-1] ^ 1])}})
        return True

    def flip_bit_in_wal(self) -> bool:
        """
        Flip a bit in a record of the newest WAL segment that others follow; return whether there is one.

        The member must be down, and notices at its next start.
        """
        assert self.process is None, "the member is running"
        directory = DataDirectory(self.config.data_dir, self.config.wal_dir).wal
        names = self.files.list(directory) if self.files.exists(directory) else []
        newest = max((name for name in names if name.endswith(".wal")), default=None)
        if newest is None:
            return False
        with closing(self.files.open(f"{directory}/{newest}")) as file:
            scanner = RecordScanner(file.read, file.size(), None, newest, last=True)
            # The checksum begins at byte 11 of a frame.
            offsets = [scanner.offset + 11 for kind, _ in scanner if kind != CRC][:-1]
            if not offsets:
                return False
            offset = self.random.choice(offsets)
            self.note(f"has a flipped bit at offset {offset} of {newest}")
            self.expected_failure_reason = self._damage_reason = "its WAL was damaged"
            file.write(offset, bytes([file.read(offset, 1)[0] ^ 1]))
            file.sync()
        return True

    def slow_disk(self, factor: float) -> None:
        """Multiply the disk's normal latency by ``factor``."""
        self.note(f"has a disk that is {factor:g} times slower")
        self._disk_latency_factor = factor

    def cancel_power_cut(self) -> None:
        """Cancel a scheduled power loss."""
        self._writes_until_power_cut = None

    def clear_disk_faults(self) -> None:
        """Clear all disk faults, without restarting a member that they stopped."""
        self.files.capacity_bytes = self.disk_error = None
        self._disk_latency_factor = 1.0

    def _install_disk_hooks(self, files: SimulatedFiles) -> SimulatedFiles:
        files.before_operation_hooks.append(self._before_file_operation)
        files.latency_function = self._sample_disk_latency
        return files

    def _sample_disk_latency(self, operation: str, path: str) -> float:
        if operation.startswith("sync"):
            return self._disk_latency_factor * self.random.expovariate(
                1 / self.base_disk_latency.mean_sync_seconds
            )
        return (
            0.0
            if operation in ("read", "open")
            else self._disk_latency_factor * self.base_disk_latency.write_seconds
        )

    def _before_file_operation(self, operation: str, path: str) -> None:
        if self.process is not None and self.process.has_exited:
            raise PowerCutError(errno.EIO, os.strerror(errno.EIO), path)
        if operation in ("read", "open"):
            return
        if self._writes_until_power_cut is not None and (
            operation.startswith("sync") or not self._power_cut_counts_only_syncs
        ):
            self._writes_until_power_cut -= 1
            if self._writes_until_power_cut < 0 and self.process is not None:
                self.note(f"loses its power at {operation} {path}")
                # End the process now, so that its remaining work has no visible effect.
                self.process.end()
                self.world.clock.callLater(0, self.crash)
                raise PowerCutError(errno.EIO, os.strerror(errno.EIO), path)
        if self.disk_error is not None and (operation.startswith("sync") or not self._is_only_fsync_failing):
            self.has_had_disk_error = True
            raise OSError(self.disk_error, os.strerror(self.disk_error), path)


def must_join_cluster(config: Config, files: IFiles) -> bool:
    """Return whether the member has no WAL yet and is configured to join an existing cluster."""
    return config.initial_cluster_state == "existing" and is_first_start(config, files)
