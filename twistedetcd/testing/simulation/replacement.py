"""The replacement of a simulated member's backend, for defragmentation and snapshots."""

from contextlib import suppress
from itertools import count

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import StoreInDoubtError
from twistedetcd.files.directories import rename_durably
from twistedetcd.files.space import free_space_reserve_bytes, require_free_space
from twistedetcd.files.store_directory import StoreDirectory
from twistedetcd.interfaces import IBackend, IFiles
from twistedetcd.testing.simulation.journal import JOURNAL_NAME, JournalBackend
from twistedetcd.testing.simulation.pages import PageLayout

_PREFIX = f"{JOURNAL_NAME}-"


class JournalReplacementStore:
    """
    A second journal, which is renamed over the first.

    Args:
        files: The disk.
        directory: The directory of the journals.
        is_volatile: Whether the backend is only in memory, so that there is no file.
        layout: The pages of the new journal.
    """

    def __init__(
        self, files: IFiles, directory: str, is_volatile: bool = False, layout: PageLayout | None = None
    ) -> None:
        self._layout = layout
        self._files = files
        self._directory = directory
        self._is_volatile = is_volatile
        self._name = ""

    @classmethod
    def find_snapshot(
        cls, directory: StoreDirectory, index: int, layout: PageLayout | None = None
    ) -> JournalReplacementStore | None:
        """Return the store that `keep_for_snapshot` has recorded for a raft index, if there is one."""
        for name in directory.files.list(directory.path):
            if name.startswith(_PREFIX) and name.endswith(f".{index}"):
                store = cls(directory.files, directory.path, layout=layout)
                store._name = name
                return store
        return None

    def require_space(self, store_bytes: int, part_bytes: int | None = None) -> None:
        """Raise `MemberError` unless a store, or its next part, fits."""
        if not self._is_volatile:
            size, reserve = (
                store_bytes if part_bytes is None else part_bytes,
                free_space_reserve_bytes(store_bytes),
            )
            require_free_space(self._files, self._directory, size, "copy the database", reserve)

    def open(self) -> IBackend:
        """Open the new backend."""
        if self._is_volatile:
            return MemoryBackend()
        if not self._name:
            taken = {name.partition(".")[0] for name in self._files.list(self._directory)}
            self._name = next(name for number in count(1) if (name := f"{_PREFIX}{number}") not in taken)
        return JournalBackend(self._files, self._directory, self._name, self._layout)

    def keep_for_snapshot(self, index: int) -> None:
        """Add the snapshot's index to the journal's name."""
        path, self._name = self._path, f"{self._name}.{index}"
        rename_durably(self._files, path, self._path)

    def make_active(self) -> None:
        """Rename the new journal over the old one."""
        if self._is_volatile:
            return
        self._files.rename(self._path, f"{self._directory}/{JOURNAL_NAME}")
        self._name = ""
        try:
            self._files.sync_directory(self._directory)
        except OSError as error:
            raise StoreInDoubtError(f"failed to switch to the new journal: {error}") from error

    def remove_old_store(self) -> None:
        """Do nothing: the rename has removed the old journal."""

    def discard(self) -> None:
        """Try to remove the new journal. The next start removes it otherwise."""
        if self._name:
            with suppress(OSError):
                self._files.remove(self._path)

    @property
    def _path(self) -> str:
        return f"{self._directory}/{self._name}"


def remove_inactive_journals(directory: StoreDirectory) -> None:
    """Remove the replacements that an earlier process left, once the member has opened its store."""
    for name in list_inactive_journals(directory):
        directory.files.remove(directory.child(name))


def list_inactive_journals(directory: StoreDirectory) -> list[str]:
    """Return the names of the replacements that are not in use."""
    return [name for name in directory.files.list(directory.path) if name.startswith(_PREFIX)]
