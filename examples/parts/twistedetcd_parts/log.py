"""``--wal sqlite``: a write-ahead log built on the standard library's sqlite3 module."""

import os
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any, ClassVar

from twisted.internet.defer import Deferred, fail, succeed
from twisted.plugin import IPlugin
from zope.interface import implementer

from twistedetcd.errors import WALClosedError, WALCorruptError, WALDamagedError, WALError, WALSnapshotError
from twistedetcd.interfaces import IWAL, IFiles, IWALFactory, PluginOption, Recovered
from twistedetcd.raft.types import ConfState, Entry, HardState
from twistedetcd.wire import SnapshotRecord, decode_snapshot_record, encode_snapshot_record
from twistedetcd_parts.engine import connect

_FILE = "log.sqlite"
_TABLES = """
    CREATE TABLE entries (number INTEGER PRIMARY KEY, term INTEGER, type INTEGER, data BLOB);
    CREATE TABLE snapshots (number INTEGER, term INTEGER, record BLOB, PRIMARY KEY (number, term));
    CREATE TABLE state (metadata BLOB, term INTEGER, vote TEXT, committed INTEGER, released INTEGER);
"""
_COMMITTED_SNAPSHOTS = "SELECT number, term FROM snapshots WHERE number <= (SELECT committed FROM state)"


def _is_damage(error: BaseException | None) -> bool:
    """Return whether SQLite has found a damaged file, and not a lock or a failing disk."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def _open(path: str) -> sqlite3.Connection:
    """
    Open the WAL's database with an exclusive lock.

    Raises:
        WALError: The database is locked or unreadable.
    """
    connection = connect(path)
    try:
        for pragma in ("locking_mode = EXCLUSIVE", "journal_mode = WAL", "synchronous = FULL"):
            connection.execute(f"PRAGMA {pragma}").close()  # an unread result would block the commit
        connection.execute("BEGIN EXCLUSIVE")
        connection.execute("COMMIT")
    except sqlite3.Error as error:
        connection.close()
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
            raise WALError(f"the WAL {path} is in use by another process") from BlockingIOError(str(error))
        kind = WALDamagedError if _is_damage(error) else WALError
        raise kind(f"the WAL {path} cannot be read: {error}") from error
    return connection


@implementer(IWAL)
class SQLiteLog:
    """
    A WAL stored in a single SQLite database.  Every write blocks until it is synced to disk.

    Args:
        path: The path of the database file.
        index: The index of the snapshot after which `read_all` starts.
        term: The term of that snapshot.
    """

    def __init__(self, path: str, index: int = 0, term: int = 0) -> None:
        self.path = path
        self._connection: sqlite3.Connection | None = _open(path)
        self._opened_at = index, term
        self._state = HardState()
        try:
            self.size_bytes = self._entry_bytes()
        except OSError as error:
            raise self._unreadable(error) from error

    def _unreadable(self, error: Exception) -> WALCorruptError:
        """Close the WAL and return its error.  After certain damage, a self-managing member rejoins."""
        self.close()
        kind = WALDamagedError if _is_damage(error.__cause__) else WALCorruptError
        return kind(f"the WAL {self.path} is corrupt: {error}")

    def _entry_bytes(self) -> int:
        [(length,)] = self._query("SELECT coalesce(sum(length(data) + 32), 0) FROM entries")
        return int(length)

    def _query(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        if self._connection is None:
            raise WALClosedError(f"the WAL {self.path} is closed")
        try:
            return self._connection.execute(text, values).fetchall()
        except sqlite3.DatabaseError as error:
            raise OSError(f"{self.path}: {error}") from error

    def _commit(self, *statements: tuple[Any, ...]) -> Deferred[None]:
        """Execute SQL statements in one transaction.  A failure closes the WAL permanently."""
        try:
            self._query("BEGIN")
            for statement in statements:
                self._query(*statement)
            self._query("COMMIT")
        except OSError, WALClosedError:
            self.close()
            return fail()
        return succeed(None)

    def _hard_state_statements(self, state: HardState | None) -> list[tuple[Any, ...]]:
        if state is None or state == self._state:
            return []
        self._state = state
        # The vote is stored as text: member IDs are unsigned 64-bit integers, and SQLite's are signed.
        return [
            (
                "UPDATE state SET term = ?, vote = ?, committed = ?",
                state.term,
                f"{state.vote:x}",
                state.commit,
            )
        ]

    def save(self, state: HardState | None, entries: Sequence[Entry]) -> Deferred[None]:
        statements = self._hard_state_statements(state)
        if entries:
            statements.append(("DELETE FROM entries WHERE number >= ?", entries[0].index))
            self.size_bytes += sum(len(entry.data) + 32 for entry in entries)
        statements += [
            ("INSERT INTO entries VALUES (?, ?, ?, ?)", entry.index, entry.term, int(entry.type), entry.data)
            for entry in entries
        ]
        return self._commit(*statements)

    def save_snapshot(
        self, index: int, term: int, conf_state: ConfState, state: HardState | None = None
    ) -> Deferred[None]:
        record = encode_snapshot_record(SnapshotRecord(index, term, conf_state))
        recorded = ("INSERT OR REPLACE INTO snapshots VALUES (?, ?, ?)", index, term, record)
        return self._commit(recorded, *self._hard_state_statements(state))

    def release_to(self, index: int) -> None:
        self._query("UPDATE state SET released = max(released, ?)", index)

    def cut(self) -> Deferred[None]:
        """Do nothing, because this WAL has no segments."""
        return self._commit()

    def purge(self, keep: int) -> Deferred[int]:
        """Delete the oldest released entries, counting each entry as one segment for ``keep``."""
        [(count, released)] = self._query(
            "SELECT count(*), count(*) FILTER (WHERE number <= (SELECT released FROM state)) FROM entries"
        )
        surplus = min(released, count - keep) if keep else 0
        if surplus <= 0:
            return succeed(0)
        oldest = "SELECT number FROM entries ORDER BY number LIMIT ?"
        removed = self._commit((f"DELETE FROM entries WHERE number IN ({oldest})", surplus))
        self.size_bytes = self._entry_bytes()
        return removed.addCallback(lambda _: surplus)

    def read_all(self) -> Recovered:
        index, term = self._opened_at
        try:
            # A killed process may have left unsynced data.  The checkpoint rewrites and syncs it.
            self._query("PRAGMA wal_checkpoint(TRUNCATE)")
            [(metadata, current_term, vote, commit)] = self._query(
                "SELECT metadata, term, vote, committed FROM state"
            )
            records = [
                record for (record,) in self._query("SELECT record FROM snapshots ORDER BY number, term")
            ]
            rows = self._query(
                "SELECT term, number, data, type FROM entries WHERE number > ? ORDER BY number", index
            )
            entries = [Entry(*row) for row in rows]
            snapshots = [decode_snapshot_record(record) for record in records]
        except (OSError, ValueError) as error:
            raise self._unreadable(error) from error
        self._state = HardState(current_term, int(vote, 16), commit)
        if index and (index > commit or (index, term) not in [one[:2] for one in snapshots]):
            self.close()
            raise WALSnapshotError(
                f"the WAL {self.path} has no committed record of the snapshot at index {index}, term {term}"
            )
        if entries and entries[-1].index != index + len(entries):
            self.close()
            raise WALSnapshotError(f"the WAL {self.path} lacks entries after index {index}")
        return Recovered(metadata, self._state, entries, [SnapshotRecord(0, 0), *snapshots])

    def committed_snapshots(self) -> set[tuple[int, int]]:
        """Return the index and term of each snapshot that is recorded and committed."""
        try:
            return set(self._query(_COMMITTED_SNAPSHOTS))
        except OSError as error:
            raise self._unreadable(error) from error

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


@implementer(IPlugin, IWALFactory)
class SQLiteLogFactory:
    """The plugin that provides ``--wal sqlite``.  It needs a real file system, so it cannot be simulated."""

    name = "sqlite"
    help = "Stores the WAL in a single SQLite file, readable with standard tools."
    options: ClassVar[dict[str, PluginOption]] = {}

    def exists(self, files: IFiles, directory: str) -> bool:
        return os.path.exists(os.path.join(directory, _FILE))

    def check_free(self, files: IFiles, directory: str) -> None:
        _open(os.path.join(directory, _FILE)).close()

    def snapshots(self, files: IFiles, directory: str) -> set[tuple[int, int]]:
        with closing(SQLiteLog(os.path.join(directory, _FILE))) as log:
            return log.committed_snapshots()

    def create(
        self, files: IFiles, directory: str, metadata: bytes, keeping: Any, **options: Any
    ) -> SQLiteLog:
        files.make_directory(directory)
        path = os.path.join(directory, _FILE)
        for leftover in (f"{path}.part", f"{path}.part-wal"):
            files.remove(leftover)
        connection = connect(f"{path}.part")
        connection.executescript(_TABLES)
        connection.execute("INSERT INTO state VALUES (?, 0, '0', 0, 0)", (metadata,))
        connection.close()  # SQLite has synced the file under its temporary name
        files.rename(f"{path}.part", path)
        files.sync_directory(directory)
        files.sync_directory(os.path.dirname(directory))
        return SQLiteLog(path)

    def open(
        self, files: IFiles, directory: str, index: int, term: int, keeping: Any, **options: Any
    ) -> SQLiteLog:
        return SQLiteLog(os.path.join(directory, _FILE), index, term)
