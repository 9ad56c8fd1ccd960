"""Loads backup keys, without importing the optional library unless a key file is named."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.backup.encryption.keys import BackupKeys


def load_keys(path: str, flag: str = "--backup-key-file") -> BackupKeys | None:
    """Return the keys in a file, or ``None`` if the path is empty.  Raises ``ConfigError``."""
    if not path:
        return None
    from twistedetcd.backup.encryption.keys import read_keys

    return read_keys(path, flag)
