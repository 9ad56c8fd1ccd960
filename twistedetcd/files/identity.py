"""
The identity of a data directory, and those of its peers' directories.

A member that has lost its WAL has forgotten its votes.  Its member ID follows from its flags and survives the
loss, but its directory's random identity does not, which lets its peers tell.
"""

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import NamedTuple

from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.files.small import read_checked_json, replace_checked_json


class IdentityRecord(NamedTuple):
    """The content of ``member/identity``."""

    identity: str
    """32 random hexadecimal digits."""
    owner: tuple[int, int] | None = None
    """The member and cluster ID in the WAL.  Set once the WAL exists, before Raft starts."""
    peers: Mapping[int, str] = MappingProxyType({})
    """The identities of the other members' directories, by member ID."""
    reserved_by: str = ""
    """The identity of the seed that may form a cluster with this directory."""
    initial_members: tuple[str, ...] = ()
    """The members of an automatically formed cluster as JSON, which the first entries of its log add."""
    is_newer_than_wal: bool = False
    """Whether the member had already run, either without an identity or with one that was lost."""


def new_identity(randrange: Callable[[int], int]) -> IdentityRecord:
    """Return the record of an unused directory; ``randrange`` behaves like `random.randrange`."""
    return IdentityRecord(f"{randrange(1 << 128):032x}")


def read_identity(directory: DataDirectory) -> IdentityRecord | None:
    """
    Return a directory's record, or ``None`` if it is empty or only etcd or an earlier release has used it.

    Raises:
        DataDamagedError: The file is damaged.
    """
    fields = read_checked_json(directory.files, directory.identity_path)
    if fields is None:
        return None
    owner = fields["owner"]
    return IdentityRecord(
        fields["identity"],
        (int(owner["member"], 16), int(owner["cluster"], 16)) if owner else None,
        {int(member, 16): identity for member, identity in fields["peers"].items()},
        fields["reserved_by"],
        tuple(fields["initial_members"]),
        fields.get("is_newer_than_wal", False),
    )


def write_identity(directory: DataDirectory, record: IdentityRecord) -> None:
    """Replace a directory's record durably.  Blocks."""
    if not directory.files.exists(directory.identity_path):
        make_directory(directory.files, directory.member)
    fields = record._asdict() | {
        "owner": record.owner and {"member": f"{record.owner[0]:x}", "cluster": f"{record.owner[1]:x}"},
        "peers": {f"{member:x}": identity for member, identity in record.peers.items()},
    }
    replace_checked_json(directory.files, directory.identity_path, fields)


def discard_used_identity(directory: DataDirectory) -> None:
    """Durably remove the identity of a lost WAL.  Call this before creating a WAL."""
    record = read_identity(directory)
    if record is not None and record.owner is not None:
        directory.files.remove(directory.identity_path)
        directory.files.sync_directory(directory.member)


def bind_identity(
    directory: DataDirectory, owner: tuple[int, int], randrange: Callable[[int], int], has_run: bool = False
) -> IdentityRecord:
    """
    Return the identity of the WAL with these member and cluster IDs, after making it durable.

    ``has_run`` says whether the store shows that this member has served before.
    """
    record = read_identity(directory)
    if record is not None and record.owner == owner:
        return record  # `DataDirectory.create` has synced its name, in case its writer was killed
    if record is None or record.owner is not None:  # etcd or an earlier release has created this WAL
        record = new_identity(randrange)._replace(is_newer_than_wal=has_run)
    record = record._replace(owner=owner)
    write_identity(directory, record)
    return record
