"""Finds the kind of log that a member was told to keep, and refuses one that its directory does not have."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, NamedTuple

from twistedetcd.config import Config
from twistedetcd.config.plugins import chosen, found
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IWAL, IFiles, IWALFactory
from twistedetcd.wal.factory import SegmentsFactory
from twistedetcd.wal.opening import LogOptions


class SelectedWAL(NamedTuple):
    """The log of a member, whether it is there or not."""

    factory: Any
    """An `IWALFactory`."""
    options: Mapping[str, Any]
    files: IFiles
    directory: str

    def exists(self) -> bool:
        """Whether it is there, so that the member was set up before."""
        return bool(self.factory.exists(self.files, self.directory))

    def check_kind(self) -> None:
        """
        Check that no log of another kind is in the place of one that is yet to be made.

        Raises:
            MemberError: One is; the text names its kind.
        """
        if not self.files.list(self.directory):
            return
        for other in found(IWALFactory).values():
            if other.name != self.factory.name and other.exists(self.files, self.directory):
                raise MemberError(
                    f"the log in {self.directory} is of the kind {other.name}: start the member with "
                    f"--wal={other.name}"
                )

    def create(self, metadata: bytes, keeping: LogOptions) -> IWAL:
        """See `IWALFactory.create`."""
        return IWAL(self.factory.create(self.files, self.directory, metadata, keeping, **self.options))

    def open(self, index: int, term: int, keeping: LogOptions) -> IWAL:
        """See `IWALFactory.open`."""
        return IWAL(self.factory.open(self.files, self.directory, index, term, keeping, **self.options))


def log_of(config: Config, files: IFiles) -> SelectedWAL:
    """
    Return the log that a configuration names.

    Raises:
        ConfigError: There is no such kind, or no such option, or the value is not allowed.
    """
    directory = config.wal_dir or os.path.join(config.data_dir, "member", "wal")
    if config.wal == SegmentsFactory.name:  # hardly anybody has another, and to look for plugins takes time
        return SelectedWAL(SegmentsFactory(), {}, files, directory)
    return SelectedWAL(*chosen("--wal", config.wal), files, directory)
