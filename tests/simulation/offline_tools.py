"""Lets ``recover`` and the restore commands of ``twistedetcdutl`` write to a simulated machine's disk."""

from contextlib import contextmanager, nullcontext
from functools import partial
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest.mock import patch

from twistedetcd.cli.utl import backups, recover, restore
from twistedetcd.cli.utl.handlers import maintenance
from twistedetcd.cli.utl.members import StagedDataDirectory, offline_wal_options
from twistedetcd.config import parse
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import sync_directory_tree
from twistedetcd.member_data.bbolt_file import open_bbolt_file
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.snap.install import install
from twistedetcd.testing.simulation.journal import JournalBackend
from twistedetcd.util.work import run_to_completion
from twistedetcd.wal.reading import read_metadata
from twistedetcd.wire import decode_metadata


@contextmanager
def using_disk_of(machine):
    """Replace the functions that open a data directory.  The paths still come from the command line."""
    with (
        patch.object(backups, "stage_member_data_dir", partial(_stage, machine)),
        patch.object(restore, "stage_member_data_dir", partial(_stage, machine)),
        patch.object(maintenance, "holding_data_directories", nullcontext),  # A simulated disk has no flock.
        patch.object(recover, "read_surviving_member", partial(_describe_survivor, machine)),
        patch.object(recover, "require_twistedetcd_store", lambda path: (None, SimpleNamespace(name=""))),
        patch.object(recover, "DataDirectory", partial(DataDirectory, files=machine.files)),
        patch.object(recover, "open_member_data_dir", partial(_open, machine)),
    ):
        yield


class _StagedJournal(StagedDataDirectory):
    def create_backend(self, spec, path, progress):
        backend = JournalBackend(self.layout.files, self.snap_directory)
        with open_bbolt_file(path) as image:
            run_to_completion(install(backend, image))
        return backend


@contextmanager
def _stage(machine, data_dir, wal_dir, wal):
    directory = DataDirectory(data_dir, wal_dir, machine.files)
    assert not machine.files.exists(directory.member), "a restore needs an empty directory"
    directory.create()
    staged = _StagedJournal(directory, wal)
    with TemporaryDirectory() as staged.directory:  # for the download
        yield staged
    sync_directory_tree(machine.files, data_dir)
    machine.fork_label = f"restore of {machine.name} after {machine.start_count} starts"


def _describe_survivor(machine, data_dir, wal_dir):
    wal = DataDirectory(data_dir, wal_dir, machine.files).wal
    member_id, cluster_id = decode_metadata(read_metadata(machine.files, wal))
    member = SimpleNamespace(id=member_id, name=machine.name, peer_urls=(machine.url,))
    return recover.SurvivingMember(0, 0, 0, data_dir, member, (), cluster_id, wal_dir=wal_dir)


@contextmanager
def _open(machine, backend, flags):
    assert machine.process is None, "the member must be stopped"
    closers = []
    yield MemberDisk(
        parse(flags, {}, open),
        machine.files,
        partial(JournalBackend, machine.files),
        lambda directory: offline_wal_options(),
        closers,
    )
    for close in reversed(closers):
        close()
    machine.fork_label = f"recovery of {machine.name} after {machine.start_count} starts"
