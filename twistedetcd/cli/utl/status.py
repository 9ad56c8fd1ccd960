"""Looks into a store: what ``etcdutl snapshot status`` and ``etcdutl hashkv`` say of it."""

from __future__ import annotations

from typing import NamedTuple

from google.protobuf.message import DecodeError

from twistedetcd.cli.utl.stores import Found
from twistedetcd.errors import BackendError
from twistedetcd.mvcc import revision as revisions
from twistedetcd.mvcc.hash import KeyValueHash
from twistedetcd.mvcc.pending import Pending
from twistedetcd.mvcc.store import Store
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.schema import KEY, META, STORAGE_VERSION
from twistedetcd.util.checksum import crc32c
from twistedetcd.util.work import finish

_RECORD_BYTES = 17
"""A longer record key is that of a deletion."""


class Status(NamedTuple):
    """What a store has."""

    hash: int
    """Over all buckets, in order."""
    revision: int
    keys: int
    """Those that live."""
    size_bytes: int
    version: str
    """Of etcd, that the store is kept for; empty before 3.6."""


def status_of(found: Found) -> Status:
    """
    Read all of a store.

    Raises:
        BackendError: It is damaged.
    """
    view = found.backend.read()
    crc = revision = 0
    alive: set[bytes] = set()
    try:
        version = (view.get(META, STORAGE_VERSION) or b"").decode()
        for bucket in found.buckets:
            crc = crc32c(bucket, crc)
            for key, value in view.range(bucket, b"", None):
                crc = crc32c(value, crc32c(key, crc))
                if bucket == KEY:
                    revision = revisions.main_of(key)
                    name = KeyValue.FromString(value).key
                    (alive.discard if len(key) > _RECORD_BYTES else alive.add)(name)
    except (ValueError, DecodeError) as error:
        raise BackendError(f"the store is damaged: {error}") from error
    finally:
        view.close()
    return Status(crc, revision, len(alive), found.size_bytes, version)


def hash_of(found: Found, revision: int) -> KeyValueHash:
    """
    Hash the keys up to a revision, 0 for the last one, as the members of a cluster do.

    Raises:
        EtcdError: The revision was compacted, or is yet to come, or the store is damaged.
    """
    pending = Pending(found.backend)
    try:
        store = Store(pending)
        finish(store.restore())
        return finish(store.hash(revision))
    finally:
        pending.close()
