"""The hash of a database's key history, which ``hashkv`` reports."""

from contextlib import closing

from twistedetcd.cli.utl.database import OpenedDatabase
from twistedetcd.mvcc.hash import KeyValueHash
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.util.work import run_to_completion


def compute_kv_hash(database: OpenedDatabase, revision: int) -> KeyValueHash:
    """
    Hash the key history up to a revision (0 for the latest), as the HashKV RPC does.

    Raises:
        EtcdError: The revision is compacted or in the future, or the database is corrupt.
    """
    with closing(WriteBuffer(database.backend)) as write_buffer:
        store = Store(write_buffer)
        run_to_completion(store.restore())
        return run_to_completion(store.hash(revision))
