"""The record that a member's data must not be used again, and is to be set aside."""

from contextlib import suppress
from typing import NamedTuple

from twistedetcd.errors import DataDamagedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import read_identity
from twistedetcd.files.small import read_checked_json, replace_checked_json


class Damage(NamedTuple):
    """The content of ``member/damage``.  The IDs are 0 if the directory has no readable identity."""

    reason: str
    member_id: int = 0
    cluster_id: int = 0
    is_removal_requested: bool = False
    is_intact: bool = False
    """Whether the data is unusable only because the cluster has replaced its member."""


def read_damage(directory: DataDirectory) -> Damage | None:
    """Return the recorded damage, if any."""
    try:
        fields = read_checked_json(directory.files, directory.damage_path)
    except DataDamagedError as error:
        return describe_damage(directory, str(error))
    return (
        None
        if fields is None
        else Damage(**{name: fields[name] for name in Damage._fields if name in fields})
    )


def describe_damage(directory: DataDirectory, reason: str) -> Damage:
    """Return the record for new damage, with the IDs that the directory had."""
    with suppress(DataDamagedError):  # the member list tells the IDs then
        if (record := read_identity(directory)) is not None and record.owner is not None:
            return Damage(reason, *record.owner)
    return Damage(reason)


def write_damage(directory: DataDirectory, damage: Damage) -> None:
    """Record damage durably.  Blocks."""
    replace_checked_json(directory.files, directory.damage_path, damage._asdict())


def discard_damage(directory: DataDirectory) -> None:
    """Durably remove the record, once a forced new cluster has opened and verified the data.  Blocks."""
    if directory.files.exists(directory.damage_path):
        directory.files.remove(directory.damage_path)
        directory.files.sync_directory(directory.member)
