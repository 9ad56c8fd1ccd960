"""Selection of the WAL plugin that ``--wal`` names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from twistedetcd.config import Config
from twistedetcd.config.plugins import installed_plugins, select_plugin
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.interfaces import IWAL, IFiles, IWALFactory
from twistedetcd.wal.factory import SegmentsFactory
from twistedetcd.wal.opening import LogOptions


class SelectedWAL(NamedTuple):
    """A WAL plugin with its options and directory. The WAL may not exist yet."""

    factory: Any
    """The selected plugin's `IWALFactory`, which creates and opens the WAL."""
    options: Mapping[str, Any]
    files: IFiles
    directory: str

    def exists(self) -> bool:
        """Return whether the WAL exists, which means that the member was initialized."""
        return bool(self.factory.exists(self.files, self.directory))

    def check_wal_plugin(self) -> None:
        """Raise `MemberError` if the directory holds a WAL of another plugin."""
        if not self.files.list(self.directory):
            return
        for other in installed_plugins(IWALFactory).values():
            if other.name != self.factory.name and other.exists(self.files, self.directory):
                raise MemberError(
                    f"the WAL in {self.directory} uses the plugin {other.name}: start the member with "
                    f"--wal={other.name}"
                )

    def create(self, metadata: bytes, log_options: LogOptions) -> IWAL:
        """Create a WAL with the configured plugin, directory and options."""
        return IWAL(self.factory.create(self.files, self.directory, metadata, log_options, **self.options))

    def open(self, index: int, term: int, log_options: LogOptions) -> IWAL:
        """Open the existing WAL at the Raft snapshot with this index and term."""
        return IWAL(self.factory.open(self.files, self.directory, index, term, log_options, **self.options))


def select_configured_wal(config: Config, files: IFiles) -> SelectedWAL:
    """Return the configured WAL; raise `ConfigError` for an invalid plugin name, option or value."""
    directory = DataDirectory(config.data_dir, config.wal_dir).wal
    if config.wal == SegmentsFactory.name:  # skip slow plugin discovery for the default
        return SelectedWAL(SegmentsFactory(), {}, files, directory)
    return SelectedWAL(*select_plugin("--wal", config.wal), files, directory)


def has_default_wal(directory: DataDirectory) -> bool:
    """Return whether ``member/wal`` holds a WAL segment, whatever ``--wal-dir`` says."""
    return any(name.endswith(".wal") for name in directory.files.list(DataDirectory(directory.path).wal))


def misplaced_wal_error(directory: DataDirectory) -> MemberError:
    """Return the error for a member whose WAL is in ``member/wal`` instead of its ``--wal-dir``."""
    return MemberError(
        f"{directory.wal} holds no WAL, but {DataDirectory(directory.path).wal} does; check --wal-dir, or if "
        f"the member was restored without that flag, move the WAL's files to {directory.wal}"
    )
