"""The layer around a ``Target`` that encrypts."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from hashlib import sha256
from itertools import chain
from typing import IO

from twistedetcd.backup.encryption.streaming import ChunkReader, CopyFunction, stream_through
from twistedetcd.backup.names import AGE_MAGIC, parse_key_id
from twistedetcd.backup.targets import CHUNK_BYTES, SizedStream, Target, remaining_bytes
from twistedetcd.errors import BackupError, BackupKeyError
from twistedetcd.util.checksum import crc32c

ENCRYPTED_SUFFIXES = (".db", ".log")


class DecryptionError(Exception):
    """Decryption failed.  The file is damaged, or if ``is_in_header``, it may need another key."""

    def __init__(self, reason: str, is_in_header: bool) -> None:
        super().__init__(reason)
        self.is_in_header = is_in_header


class EncryptedTarget:
    """
    A `Target` that encrypts snapshots and segments, and reads both encrypted and plain ones.

    Reading also raises `BackupError` for a damaged file, and `BackupKeyError`.

    Attributes:
        key_ids: The keys that it can decrypt with.  The first one encrypts.
    """

    def __init__(
        self, target: Target, key_ids: Sequence[str], encrypt: CopyFunction, decrypt: CopyFunction
    ) -> None:
        self._target, self.key_ids = target, key_ids
        self._encrypt, self._decrypt = encrypt, decrypt

    def write(self, name: str, content: IO[bytes]) -> None:
        if name.endswith(ENCRYPTED_SUFFIXES):
            self._write_encrypted(name, content)
        else:
            self._target.write(name, content)

    def write_verified(self, name: str, content: IO[bytes], digest: bytes) -> bool:
        """
        Encrypt and write a file; return whether its content had ``digest`` and the target stored it intact.

        The stored file is compared by a checksum of the encrypted bytes, because decrypting it would double
        the time that encryption adds.
        """
        plain_digest, written_checksum = self._write_encrypted(name, content)
        stored = _Checksum()
        for chunk in self._target.read(name):
            stored.update(chunk)
        return plain_digest == digest and stored.value == written_checksum

    def _write_encrypted(self, name: str, content: IO[bytes]) -> tuple[bytes, int]:
        """Return the SHA-256 of the content and the CRC-32C of the encrypted file."""
        before, after = sha256(), _Checksum()
        size_bytes = remaining_bytes(content)
        size_bytes += size_bytes // 4096 + 1024  # age adds 16 bytes to each 64 KiB, and a header.
        plain = _observe(iter(partial(content.read, CHUNK_BYTES), b""), before.update)
        with closing(stream_through(self._encrypt, plain)) as encrypted:
            self._target.write(name, SizedStream(ChunkReader(_observe(encrypted, after.update)), size_bytes))
        return before.digest(), after.value

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        for chunk in self._read_from_start(name):  # pyrage cannot seek.
            if offset < len(chunk):
                yield chunk[offset:]
            offset = max(0, offset - len(chunk))

    def _read_from_start(self, name: str) -> Iterator[bytes]:
        """Yield a file's content, which is decrypted if it begins like an age file."""
        rest, start = self._target.read(name), b""
        while len(start) < len(AGE_MAGIC) and (chunk := next(rest, None)) is not None:
            start += chunk
        chunks = chain([start], rest)
        try:
            yield from stream_through(self._decrypt, chunks) if start.startswith(AGE_MAGIC) else chunks
        except DecryptionError as error:
            # age gives one error for a wrong key and a damaged header.  The timeline's name tells them apart.
            if error.is_in_header and parse_key_id(name.rpartition("/")[0]) not in self.key_ids:
                raise BackupKeyError(f"{name} is encrypted, and no key in the key file fits") from error
            raise BackupError(f"{name} is damaged: it cannot be decrypted ({error})") from error

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        return self._target.names(directory, after, prefix)

    def delete(self, name: str) -> None:
        self._target.delete(name)


class _Checksum:
    value = 0

    def update(self, chunk: bytes) -> None:
        self.value = crc32c(chunk, self.value)


def _observe(chunks: Iterator[bytes], observer: Callable[[bytes], None]) -> Iterator[bytes]:
    for chunk in chunks:
        observer(chunk)
        yield chunk
