"""
A member with damaged data has itself removed, and only then sets that data aside.

1. Record the damage, so that no later start uses the data.
2. Ask whether the removal would succeed.  If it has already happened, an operator did it: stay out.
3. Record that this member asks for the removal, and ask until it has committed.
4. Rename the data.  The record goes with it, last, which leaves an empty directory.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from twistedetcd.config import Config
from twistedetcd.errors import DataDamagedError, MemberRemovedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import new_identity, read_identity
from twistedetcd.files.small import read_checked_json, replace_checked_json
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.server.auto.messages import (
    STATUS_REQUEST,
    Action,
    ChangeRequest,
    Outcome,
    RequestError,
    State,
    encode,
)
from twistedetcd.startup.auto.waiting import AutoEnvironment, SeedClient, describe_seeds, running_members


class Damage(NamedTuple):
    """The content of ``member/damage``.  The IDs are 0 if the directory has no readable identity."""

    reason: str
    member_id: int = 0
    cluster_id: int = 0
    is_removal_requested: bool = False


def read_damage(directory: DataDirectory) -> Damage | None:
    """Return the recorded damage, if any."""
    try:
        fields = read_checked_json(directory.files, directory.damage_path)
    except DataDamagedError as error:
        return describe_damage(directory, str(error))
    return None if fields is None else Damage(*(fields[name] for name in Damage._fields))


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


class DamagedMember:
    """The start of a member whose data is damaged.  The caller holds the directory's lock."""

    def __init__(
        self, config: Config, environment: AutoEnvironment, directory: DataDirectory, damage: Damage
    ) -> None:
        self._environment = environment
        self._directory = directory
        self._damage = damage
        self._client = SeedClient(config, environment)
        self._process_identity = new_identity(environment.randrange).identity

    async def run(self) -> None:
        """
        Wait until this member's removal has committed, then leave an empty data directory.

        Raises:
            MemberRemovedError: An operator has removed this member.
            MemberError: A peer URL cannot be bound.
            OSError: Disk I/O failed.
        """
        async with self._client.listening(self):
            while True:
                try:
                    await self._have_member_removed()
                    break
                except MustWait as wait:
                    await self._client.wait(f"replace this member ({self._damage.reason})", str(wait))
        path = self._directory.set_member_aside(f"{self._damage.member_id:x}")
        self._environment.actions.record(
            "set_data_aside", f"moved the data of removed member {self._damage.member_id:x} to {path}"
        )

    def dialed(self) -> None:
        """Ignore a dial: a member with damaged data never counts as empty."""

    def respond(self, kind: str, body: bytes) -> Deferred[bytes]:
        """Report that this member has damaged data."""
        if kind != STATUS_REQUEST:
            raise RequestError("this member has damaged data")
        return succeed(encode(self._client.local_status(State.DAMAGED, self._process_identity)))

    async def _have_member_removed(self) -> None:
        client, damage = self._client, self._damage
        statuses = await client.statuses()
        members = {
            urls: status
            for urls, status in running_members(statuses).items()
            if damage.cluster_id in (0, status.cluster_id)
        }
        if not members:
            raise MustWait(
                f"no other seed is running in its cluster: {describe_seeds(statuses) or 'there is none'}; "
                "without a quorum, recover the cluster or restore a backup"
            )
        urls, status = client.choose_member(members)
        old_id = damage.member_id or client.find_predecessor(status)
        request = ChangeRequest(
            Action.REMOVE, self._process_identity, cluster_id=status.cluster_id, old_id=old_id
        )
        if not damage.is_removal_requested:
            response = await client.change(urls, request._replace(action=Action.CHECK_REMOVAL))
            if response.outcome == Outcome.REMOVED:
                raise MemberRemovedError
            self._damage = Damage(damage.reason, old_id, status.cluster_id, is_removal_requested=True)
            write_damage(self._directory, self._damage)
        if (await client.change(urls, request)).outcome != Outcome.REMOVED:
            raise MustWait("the leader's response is not understood")
