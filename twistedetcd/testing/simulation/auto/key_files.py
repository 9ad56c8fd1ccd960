"""Simulated files for ``--backup-key-file``.  The path ``/keys/new+old`` has those two keys in that order."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from twistedetcd.backup.encryption.keys import BackupKeys

OLD_KEY_FILE, NEW_KEY_FILE, WRONG_KEY_FILE = "/keys/old", "/keys/new", "/keys/wrong"
ROTATION_KEY_FILES = ("/keys/old+new", "/keys/new+old")

_KEY_BY_NAME = {
    "old": "T4Y5PW7X37ES86YSVQVFA5VRM67Z00Y4ZDZXQVNXRY4AT2TWA2XSZ2EXTY",
    "new": "9MEWJ3FAS3M44NWQL59H0GAV6VC6U24GLHKL66MM35FS92JDYV4QY7TFYR",
    "wrong": "VHNLH4TWVHM4MY7530T2JCCNJ0S7F9XNL8YVW9PVN3LAY76C260S5JY6Q7",
}
"""They protect nothing.  They are constant so that a seed gives the same timeline IDs in every run."""


def simulated_secrets(path: str) -> list[str]:
    """Return the lines of a simulated key file."""
    return [f"AGE-SECRET-KEY-1{_KEY_BY_NAME[name]}" for name in path.rpartition("/")[2].split("+")]


def load_simulated_keys(path: str, flag: str = "") -> BackupKeys | None:
    """Like `twistedetcd.backup.encryption.loading.load_keys`."""
    if not path:
        return None
    from twistedetcd.backup.encryption.keys import BackupKeys  # The other simulations do not need pyrage.

    return BackupKeys(simulated_secrets(path))
