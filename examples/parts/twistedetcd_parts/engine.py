"""``--backend sqlite``: a storage backend built on the standard library's sqlite3 module."""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Any, ClassVar

from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.backends.locking import LOCK_FILE, locked
from twistedetcd.errors import BackendError
from twistedetcd.interfaces import Batch, IBackend, IBackendFactory, IReadTransaction, PluginOption

CACHE_KIB = 64 * 1024
LOG_BYTES = 16 << 20
"""The size above which SQLite's own WAL is truncated, once no reader needs it."""
BUSY_SECONDS = 60
"""
How long a connection waits for another's lock.  Even a reader takes the write lock at times, such as to
truncate the WAL.  That includes an fsync, and an error stops the member, so this allows for a slow disk.
"""
_FILE = "store.sqlite"


def connect(path: str, busy_seconds: float = 0) -> sqlite3.Connection:
    """Open a database without implicit transactions, for use by one thread at a time."""
    return sqlite3.connect(path, timeout=busy_seconds, isolation_level=None, check_same_thread=False)


@implementer(IReadTransaction)
class SQLiteView:
    """A consistent view of the database, held by a read transaction on its own connection."""

    def __init__(self, backend: SQLiteBackend) -> None:
        self._backend = backend
        if not os.path.exists(backend.path):  # SQLite would create an empty file, and so hide the deletion.
            raise BackendError(f"the database {backend.path} was deleted")
        self._connection = connect(backend.path, BUSY_SECONDS)
        self._begin()

    def _begin(self) -> None:
        self._query("BEGIN")
        self._query("SELECT count(*) FROM buckets").fetchall()  # the first read pins the snapshot

    def _query(self, text: str, *values: Any) -> sqlite3.Cursor:
        try:
            return self._connection.execute(text, values)
        except sqlite3.Error as error:
            raise self._backend.failed(error) from error

    def get(self, bucket: bytes, key: bytes) -> bytes | None:
        found = self._query("SELECT value FROM pairs WHERE bucket = ? AND key = ?", bucket, key).fetchall()
        return found[0][0] if found else None

    def get_many(self, bucket: bytes, keys: Sequence[bytes]) -> list[bytes]:
        found = [self.get(bucket, key) for key in keys]
        return [value for value in found if value is not None]

    def range(self, bucket: bytes, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        text, values = "SELECT key, value FROM pairs WHERE bucket = ? AND key >= ?", [bucket, start]
        if end is not None:
            text, values = f"{text} AND key < ?", [*values, end]
        return iter(self._query(f"{text} ORDER BY key", *values))

    def buckets(self) -> list[bytes]:
        return [name for (name,) in self._query("SELECT name FROM buckets ORDER BY name")]

    def renew(self) -> None:
        self._query("COMMIT")
        self._backend.shorten_log(self._connection)
        self._begin()

    def close(self) -> None:
        self._connection.close()


@implementer(IBackend)
class SQLiteBackend:
    """
    A backend stored in a single SQLite database in WAL mode.

    Args:
        path: The path of the database file.
        cache_kib: The size of the writer's page cache.

    Raises:
        BackendError: The file is locked, corrupt, or not a SQLite database.
    """

    durable = True

    def __init__(self, path: str, cache_kib: int) -> None:
        self.path = path
        self._lock = locked(os.path.join(os.path.dirname(path), LOCK_FILE), path)
        self._writer = connect(path)
        try:
            self._writer.execute("PRAGMA journal_mode = WAL").fetchall()
            self._writer.execute("PRAGMA synchronous = FULL")
            self._writer.execute(f"PRAGMA cache_size = -{cache_kib}")
            self._writer.execute("CREATE TABLE IF NOT EXISTS buckets (name BLOB PRIMARY KEY) WITHOUT ROWID")
            self._writer.execute(
                "CREATE TABLE IF NOT EXISTS pairs "
                "(bucket BLOB, key BLOB, value BLOB, PRIMARY KEY (bucket, key)) WITHOUT ROWID"
            )
            # A killed process may have left unsynced data.  The checkpoint rewrites and syncs it.
            self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            self._writer.execute(f"PRAGMA busy_timeout = {BUSY_SECONDS * 1000}").fetchall()
            self._measure()
        except sqlite3.Error as error:
            self.close()
            raise self.failed(error) from error

    def failed(self, error: sqlite3.Error) -> BackendError:
        """Convert a SQLite error to a `BackendError` that names the database."""
        return BackendError(f"SQLite error in the database {self.path}: {error}")

    def read(self) -> SQLiteView:
        return SQLiteView(self)

    def write(self, batch: Batch) -> None:
        writer = self._writer
        try:
            writer.execute("BEGIN IMMEDIATE")
            for bucket, pairs in batch.items():
                writer.execute("INSERT OR IGNORE INTO buckets VALUES (?)", (bucket,))
                writer.executemany(
                    "DELETE FROM pairs WHERE bucket = ? AND key = ?",
                    [(bucket, key) for key, value in pairs.items() if value is None],
                )
                writer.executemany(
                    "INSERT OR REPLACE INTO pairs VALUES (?, ?, ?)",
                    [(bucket, key, value) for key, value in pairs.items() if value is not None],
                )
            writer.execute("COMMIT")
            self._measure()
        except sqlite3.Error as error:
            if writer.in_transaction:
                writer.execute("ROLLBACK")
            raise self.failed(error) from error

    def _measure(self) -> None:
        """Cache the database size, so that the reactor thread never waits for the writer's connection."""
        pages, free, size = (
            self._writer.execute(f"PRAGMA {pragma}").fetchall()[0][0]
            for pragma in ("page_count", "freelist_count", "page_size")
        )
        self._size, self._in_use = pages * size, (pages - free) * size

    def shorten_log(self, connection: sqlite3.Connection) -> None:
        """
        Truncate SQLite's WAL if it exceeds `LOG_BYTES` and no writer or reader is using it.

        The writer cannot do this, because a reader of the previous state is always open after a commit.

        Args:
            connection: A connection with no open transaction.
        """
        if os.path.getsize(f"{self.path}-wal") > LOG_BYTES:
            # With a timeout, the checkpoint would block the reactor until all other readers have finished.
            connection.execute("PRAGMA busy_timeout = 0").fetchall()
            try:
                connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise self.failed(error) from error
            finally:
                connection.execute(f"PRAGMA busy_timeout = {BUSY_SECONDS * 1000}").fetchall()

    def size_bytes(self) -> int:
        return self._size

    def size_in_use_bytes(self) -> int:
        return self._in_use

    def close(self) -> None:
        if self._lock >= 0:
            self._writer.close()
            os.close(self._lock)
            self._lock = -1


def _kibibytes(text: str) -> int:
    if not text.isdecimal() or int(text) < 1024:
        raise ValueError(f"{text!r} is not a number of at least 1024")
    return int(text)


@implementer(IPlugin, IBackendFactory)
class SQLiteFactory:
    """The plugin that provides ``--backend sqlite``."""

    name = "sqlite"
    help = "Stores the data in a single SQLite file, readable with standard tools."
    options: ClassVar[dict[str, PluginOption]] = {
        "cache-kib": PluginOption(_kibibytes, "size of the page cache in KiB"),
    }
    files = (_FILE, LOCK_FILE)

    def open(self, directory: str, **options: Any) -> SQLiteBackend:
        return SQLiteBackend(os.path.join(directory, _FILE), options.get("cache_kib", CACHE_KIB))
