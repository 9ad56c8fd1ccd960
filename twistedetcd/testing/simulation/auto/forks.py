"""An operator's restores and recoveries on simulated machines."""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from typing import NamedTuple

from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.members import StagedDataDirectory
from twistedetcd.cli.utl.restore import RestoreOptions, restore_into_staging_dir
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import sync_directory_tree
from twistedetcd.interfaces import Batch, IBackend
from twistedetcd.record_checksum import without_checksum
from twistedetcd.testing.simulation.auto.members import AutoMachine
from twistedetcd.testing.simulation.journal import JournalBackend


class Backup(NamedTuple):
    """A member's records at some moment."""

    records: Batch
    label: str
    """Equal for two backups only if they hold the same state."""


def take_backup(machine: AutoMachine) -> Backup:
    """Copy what a running member has committed to its backend."""
    assert machine.process is not None and machine.process.assembly is not None, "the member must be running"
    with closing(machine.process.assembly.disk.backend.read()) as view:
        records: Batch = {
            bucket: dict(without_checksum(bucket, view.range(bucket, b"", None))) for bucket in view.buckets()
        }
    return Backup(records, f"{machine.name} at {machine.world.clock.seconds():.3f}")


class _SimulatedStagingDirectory(StagedDataDirectory):
    def __init__(self, directory: DataDirectory, backup: Backup) -> None:
        super().__init__(directory)
        self._backup = backup

    def create_backend(self, spec: str, path: str, progress: ProgressCallback) -> IBackend:
        backend = JournalBackend(self._files, self.snap_directory)
        backend.write(self._backup.records)
        return backend


def restore(machine: AutoMachine, backup: Backup, members: Sequence[AutoMachine] = ()) -> None:
    """Restore a backup in place of a machine's data, for a cluster of ``members`` or else of one."""
    machine.wipe()
    config = machine.config
    directory = DataDirectory(config.data_dir, config.wal_dir, machine.files)
    directory.create()
    options = RestoreOptions(
        data_dir=config.data_dir,
        wal_dir=config.wal_dir or "",
        name=machine.name,
        initial_cluster=",".join(f"{seed.name}={seed.url}" for seed in members or [machine]),
        initial_cluster_token=config.initial_cluster_token,
        initial_advertise_peer_urls=machine.url,
        backend="",
        skip_hash_check=True,
        bump_revision=0,
    )
    staged = _SimulatedStagingDirectory(directory, backup)
    restore_into_staging_dir(staged, "", options, lambda fraction: None, lambda backend: None)
    sync_directory_tree(machine.files, config.data_dir)
    owner = "several" if members else f"{machine.name} after {machine.start_count} starts"
    machine.fork_label = f"restore of {backup.label} for {owner}"
    machine.note(f"holds the {machine.fork_label}")


def recover(machine: AutoMachine) -> None:
    """Stop a machine, and give it ``--force-new-cluster`` until it has opened its data once."""
    machine.kill()
    machine.config = replace(machine.config, force_new_cluster=True)
    machine.fork_label = f"recovery of {machine.name} after {machine.start_count} starts"
    machine.note(f"holds the {machine.fork_label}")
