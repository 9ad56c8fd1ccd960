"""
Reads a file of age keys.  No error quotes its content.

The file needs secret keys, because a member reads its backup too.
"""

import codecs
import os
import stat
from collections.abc import Sequence
from typing import IO, Any

from twistedetcd.backup.encryption.target import DecryptionError, EncryptedTarget
from twistedetcd.backup.names import KEY_ID_LENGTH
from twistedetcd.backup.targets import Target
from twistedetcd.config.backup import check_key_file_path
from twistedetcd.errors import ConfigError

try:
    import pyrage
except ImportError:
    pyrage = None  # A member imports this module before it can report an error.

KEY_FILE_BYTES_MAX = 64 * 1024
"""Enough for hundreds of keys.  A larger file was named by mistake, and may be a snapshot or a device."""
_USE_KEY_FILE = "give the file that age-keygen wrote"
_MAKE_X25519_KEY = (
    "make an X25519 key with `age-keygen -pq=false -o FILE`, or before age 1.4 with `age-keygen -o FILE`"
)


class BackupKeys:
    """
    Secret keys, of which the first encrypts and all decrypt.

    Attributes:
        ids: The start of each one's public key, which is no secret.
        path: The file that they were read from, if it can be read again.
    """

    def __init__(self, secrets: Sequence[str], path: str = "") -> None:
        _require_library()
        self._identities = [pyrage.x25519.Identity.from_str(secret) for secret in secrets]
        self.ids = tuple(
            dict.fromkeys(str(identity.to_public())[:KEY_ID_LENGTH] for identity in self._identities)
        )
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        """The rehearsal's child process receives the keys through a pipe."""
        return BackupKeys, ([str(identity) for identity in self._identities], self.path)

    def wrap(self, target: Target) -> Target:
        """Add encryption to a target.  Retries belong below it, so that a broken download resumes."""
        return EncryptedTarget(target, self.ids, self._encrypt, self._decrypt)

    def check_file(self) -> str:
        """Reread the key file; return why a restart would lack the encrypting key, or ``""``.  Blocks."""
        try:
            if self.path and self.ids[0] not in read_keys(self.path, "--backup-key-file").ids:
                return f"{self.path} no longer has the key {self.ids[0]}"
        except ConfigError as error:
            return str(error)
        return ""

    def _encrypt(self, source: IO[bytes], output: IO[bytes]) -> None:
        pyrage.encrypt_io(source, output, [self._identities[0].to_public()])

    def _decrypt(self, source: IO[bytes], output: IO[bytes]) -> None:
        try:
            pyrage.decrypt_io(source, output, self._identities)
        except (pyrage.DecryptError, OSError) as error:
            # pyrage raises DecryptError for the header, and OSError for the rest.
            raise DecryptionError(str(error), is_in_header=not isinstance(error, OSError)) from None


def read_keys(path: str, flag: str) -> BackupKeys:
    """Return the keys in a file that ``age-keygen`` wrote, or raise `ConfigError`, which names ``flag``."""
    check_key_file_path(path, flag)
    _require_library()
    try:
        with open(path, "rb") as file:
            content = file.read(KEY_FILE_BYTES_MAX + 1)
            is_regular_file = stat.S_ISREG(os.fstat(file.fileno()).st_mode)
    except OSError as error:
        raise ConfigError(f"{flag}: cannot read {path}: {error.strerror}") from error
    try:
        # A pipe cannot be read again, so it leaves no path for `BackupKeys.check_file`.
        return BackupKeys(_parse_secrets(content), os.path.abspath(path) if is_regular_file else "")
    except ValueError as error:
        raise ConfigError(f"{flag}: {path} {error}") from None


def _require_library() -> None:
    if pyrage is None:
        raise ConfigError("encrypted backups need pyrage: pip install '.[encryption]' in a checkout")


def _parse_secrets(content: bytes) -> list[str]:
    """Return the keys in a key file, or raise `ValueError` with a reason that reads well after its path."""
    if len(content) > KEY_FILE_BYTES_MAX:
        raise ValueError(f"is too large for a key file; {_USE_KEY_FILE}")
    # Windows PowerShell redirects output as UTF-16.
    encoding = "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8"
    text, secrets = content.decode(encoding, errors="replace").replace("\ufeff", ""), []
    for number, line in enumerate(text.splitlines(), 1):
        # A comment follows a key if ``cat`` has joined a file without a final newline to another.
        if secret := line.partition("#")[0].strip():
            try:
                pyrage.x25519.Identity.from_str(secret)
            except pyrage.IdentityError:
                content_kind, advice = _describe_bad_line(secret)
                raise ValueError(f"has {content_kind} in line {number}; {advice}") from None
            secrets.append(secret)
    if not secrets:
        raise ValueError(f"has no key; {_USE_KEY_FILE}")
    return secrets


def _describe_bad_line(line: str) -> tuple[str, str]:
    """Return what a line of a key file is, and what to do about it."""
    if line.startswith("AGE-SECRET-KEY-PQ-1"):
        return "a post-quantum key, which the library pyrage cannot read,", _MAKE_X25519_KEY
    if line.startswith("AGE-PLUGIN-"):
        return "the key of an age plugin, which is not supported,", _MAKE_X25519_KEY
    if line.startswith(("age1", "Public key:")):
        return "a public key, which cannot decrypt,", _USE_KEY_FILE
    if line.startswith(("age-encryption.org/", "-----BEGIN AGE")):
        return "encrypted content", _USE_KEY_FILE
    if line.startswith("AGE-SECRET-KEY-1"):
        return "an incomplete or mistyped key", _USE_KEY_FILE
    return "something other than a key that begins with AGE-SECRET-KEY-1", _USE_KEY_FILE
