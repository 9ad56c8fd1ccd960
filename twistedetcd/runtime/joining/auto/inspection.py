"""Finds out what is wrong with a data directory, without opening its store."""

from contextlib import suppress

from twistedetcd.errors import (
    DataDamagedError,
    DataMissingError,
    MemberError,
    MemberRemovedError,
    WALError,
)
from twistedetcd.files.damage import Damage, describe_damage, read_damage
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.history import read_history, read_membership_notes
from twistedetcd.files.identity import read_identity
from twistedetcd.member_data.wal_reading import read_metadata
from twistedetcd.member_data.wal_selection import SelectedWAL, has_default_wal, misplaced_wal_error
from twistedetcd.runtime.joining.auto.replacement import UnusableData
from twistedetcd.server.auto.messages import Status
from twistedetcd.wire import Metadata, decode_metadata


class DirectoryInspection:
    """Inspects the data and WAL directories.  It caches nothing, as a volume may arrive late.  Blocks."""

    def __init__(self, directory: DataDirectory, wal: SelectedWAL) -> None:
        self._directory = directory
        self._files = directory.files
        self._wal = wal

    def may_be_usable(self) -> bool:
        """Return whether a WAL exists, belongs to this data directory, and no damage has been recorded."""
        return self._wal.exists() and read_damage(self._directory) is None and self._find_stray_wal() is None

    def is_unused(self) -> bool:
        """Return whether neither a store nor a record of a member is left."""
        record = read_identity(self._directory)
        return not self._files.list(self._directory.store.path) and (record is None or record.owner is None)

    def knows_of_replacement(self) -> bool:
        """Return whether this member's files record that the cluster, and not an operator, removed it."""
        status = self._stored_status()
        return status.member_id in status.replaced_ids

    def find_unusable_data(self, error: BaseException | None, status: Status | None) -> UnusableData | None:
        """
        Return why the data cannot be used, or ``None`` if it may be usable or the directory is empty.

        Args:
            error: Why the member has just stopped, or failed to open.
            status: Its status, if it was running.

        Raises:
            MemberError: The flags probably name the wrong directories.
        """
        directory, status = self._directory, status or self._stored_status()
        if (damage := read_damage(directory)) is not None:
            return UnusableData(damage, status, is_proven_damaged=not damage.is_intact)
        if not self._wal.exists():
            self._wal.check_wal_plugin()
            damage = self._find_lost_wal()
            return damage and UnusableData(damage, status)
        if isinstance(error, MemberRemovedError):
            return UnusableData(describe_damage(directory, "it was removed"), status, is_removed=True)
        if error is not None:
            is_proven = not isinstance(error, DataMissingError)
            return UnusableData(describe_damage(directory, str(error)), status, is_proven)
        return self._find_stray_wal()

    def _stored_status(self) -> Status:
        """Return what the small files say about the member, as far as they are readable."""
        status = Status()
        with suppress(DataDamagedError):
            record = read_identity(self._directory)
            if record is not None and record.owner is not None:
                status = Status(member_id=record.owner[0], cluster_id=record.owner[1])
                status = status._replace(
                    origin=read_history(self._directory, status.cluster_id, record).origin
                )
                status = status._replace(replaced_ids=read_membership_notes(self._directory).replaced_ids)
        return status

    def _find_stray_wal(self) -> UnusableData | None:
        """Find a WAL without the rest of its member, as when only one of two volumes was lost or is late."""
        directory, files = self._directory, self._files
        if not files.list(directory.store.path) and not self._stored_status().member_id:
            damage = Damage(f"{directory.wal} holds a WAL, but {directory.path} holds no member")
            owner = self._read_wal_owner()
            return UnusableData(damage, Status(), wal_member_id=owner.node_id if owner else 0)
        if directory.wal == DataDirectory(directory.path).wal or has_default_wal(directory):
            return None
        status, owner = self._stored_status(), self._read_wal_owner()
        if owner is None or owner.cluster_id != status.cluster_id or owner.node_id == status.member_id:
            return None
        reason = (
            f"{directory.wal} holds the WAL of member {owner.node_id:x}, but {directory.path} holds member "
            f"{status.member_id:x}"
        )
        damage = Damage(reason, status.member_id, status.cluster_id, is_intact=True)
        return UnusableData(damage, status, wal_member_id=owner.node_id)

    def _read_wal_owner(self) -> Metadata | None:
        # Errors are left to the member's opening of the WAL, which reports damage and waits for a lock.
        with suppress(WALError, ValueError):
            metadata = read_metadata(self._wal)
            return None if metadata is None else decode_metadata(metadata)
        return None

    def _find_lost_wal(self) -> Damage | None:
        """Return the damage of a directory that has had a WAL, or ``None`` if it is unused."""
        directory, reason = self._directory, f"{self._directory.wal} holds no WAL"
        if has_default_wal(directory):
            raise misplaced_wal_error(directory)
        try:
            record = read_identity(directory)
        except DataDamagedError as error:
            return Damage(str(error))
        if record is None and self._files.list(directory.store.path):
            raise MemberError(
                f"{directory.store.path} holds a store, but {reason}; check --wal-dir, or empty "
                f"{directory.path}"
            )
        return None if record is None or record.owner is None else describe_damage(directory, reason)
