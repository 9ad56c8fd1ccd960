"""Looks up names in a directory that may be moved, or whose path may come to lead elsewhere."""

import os
from collections.abc import Callable

from twistedetcd.files.local import LocalFiles
from twistedetcd.files.paths import is_same_file
from twistedetcd.interfaces import IFiles


class OpenDirectory:
    """
    The directory that was at a path when it was opened.  All methods block, and may raise `OSError`.

    A simulated directory has no descriptor, so it is always the one at the path.
    """

    def __init__(self, files: IFiles, path: str) -> None:
        self.path = path
        self._files = files
        # While a directory is open, it keeps its inode number, and no new directory gets that number.
        self._descriptor = os.open(path, os.O_RDONLY) if isinstance(files, LocalFiles) else None
        self._last_found_name = ""

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)

    def is_at_path(self) -> bool:
        """Return whether the path still leads to this directory."""
        return self._descriptor is None or is_same_file(self.path, os.fstat(self._descriptor))

    def contains(self, relative_path: str) -> bool:
        """Return whether something exists below this directory."""
        if self._descriptor is None:
            return bool(self._files.exists(os.path.join(self.path, relative_path)))
        try:
            os.stat(relative_path, dir_fd=self._descriptor)
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    def contains_any(self, is_wanted: Callable[[str], bool]) -> bool:
        """Return whether the directory has an entry with a wanted name.  A deleted directory has none."""
        # Unlike a listing, this lookup does not wait while another thread creates or renames a file.
        if (
            self._last_found_name
            and is_wanted(self._last_found_name)
            and self.contains(self._last_found_name)
        ):
            return True
        self._last_found_name = max(filter(is_wanted, self._list()), default="")
        return bool(self._last_found_name)

    def _list(self) -> list[str]:
        if self._descriptor is None:
            return list(self._files.list(self.path))
        # A listing may omit what was created since the last rewind, as on btrfs.  Python rewinds only after.
        os.lseek(self._descriptor, 0, os.SEEK_SET)
        return os.listdir(self._descriptor)
