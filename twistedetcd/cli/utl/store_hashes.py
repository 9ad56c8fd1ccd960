"""The hashes by which a restore or a backup check compares two stores."""

from contextlib import closing

from twistedetcd.cli.utl.database import OpenedDatabase
from twistedetcd.cli.utl.kv_hash import compute_kv_hash
from twistedetcd.interfaces import IBackend
from twistedetcd.member_data.conversion.etcd_data import checksum
from twistedetcd.schema import ALARM, AUTH_ROLES, AUTH_USERS, LEASE


def compute_store_hashes(backend: IBackend) -> tuple[int, int, int]:
    """Return the HashKV of a store, a hash of its leases, users, roles and alarms, and its revision."""
    with closing(backend.read()) as view:
        others = checksum((LEASE, AUTH_USERS, AUTH_ROLES, ALARM), lambda name: view.range(name, b"", None))
    keys = compute_kv_hash(OpenedDatabase(backend, [], 0), 0)
    return keys.hash, others.crc, keys.revision
