"""
A member whose data is unusable asks the leader to remove its ID, and only then moves that data aside.

1. Ask the leader whether the removal would succeed.
2. If the ID is already removed, find out who removed it.  After an operator's removal, do not rejoin.
3. Record the decision on disk, so that no later start uses the data.  Then ask until the removal commits.
4. Move the data aside.  The record is moved last, so that a start after a crash still finds it.

Before each step the member looks at its directories again, because a missing volume may have arrived.
"""

from typing import NamedTuple

from twisted.internet.defer import Deferred, succeed

from twistedetcd.config import Config
from twistedetcd.errors import MemberError, MemberRemovedError
from twistedetcd.files.damage import Damage, write_damage
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import new_identity
from twistedetcd.member_data.volume import DirectoryChangedError, DirectoryWatch
from twistedetcd.runtime.joining.auto.seed_client import SeedClient, describe_seeds, running_members
from twistedetcd.runtime.joining.waiting import AutoEnvironment
from twistedetcd.server.auto.leader import MustWait
from twistedetcd.server.auto.messages import (
    STATUS_REQUEST,
    Action,
    ChangeRequest,
    Outcome,
    PeerURLs,
    RequestError,
    State,
    Status,
    Statuses,
    encode,
)
from twistedetcd.server.auto.recognition import describe_history, have_common_url, is_listed
from twistedetcd.server.auto.removal_notices import gather_removal_evidence, other_member_urls

UNCONFIRMED_SECONDS_MAX = 10.0
"""How long a member waits for another to confirm its removal, before it opens its data again."""


class UnusableData(NamedTuple):
    """A data directory that a member cannot start on."""

    damage: Damage
    last_status: Status
    """What is known of the member to which the data belongs."""
    is_proven_damaged: bool = False
    """Whether the damage is recorded.  Otherwise a part of the data is missing, and may yet arrive."""
    is_removed: bool = False
    """Whether nothing is wrong with the data, but its member is said to be removed."""
    wal_member_id: int = 0
    """The member ID in the WAL, if the data directory belongs to another member or to none; otherwise 0."""


class Replacement:
    """The start of a member whose data is unusable.  The caller holds the directory's lock."""

    def __init__(
        self,
        config: Config,
        environment: AutoEnvironment,
        directory: DataDirectory,
        watch: DirectoryWatch,
        data: UnusableData,
    ) -> None:
        self._environment = environment
        self._directory = directory
        self._watch = watch
        self._data, self._damage = data, data.damage
        self._client = SeedClient(config, environment)
        self._process_identity = new_identity(environment.randrange).identity
        self._confirmed_at = environment.clock.seconds()

    async def run(self) -> None:
        """
        Have the cluster remove this member, and then move its unusable data aside, so that it can join again.

        Meanwhile, it listens on its peer URLs to report its damage.  If the data turns out to be usable after
        all, the method returns without moving it.

        Raises:
            DirectoryChangedError: Something else has changed the directories.
            MemberRemovedError: An operator has removed this member.
            MemberError: A peer URL cannot be bound, or the WAL is that of a member elsewhere.
            OSError: Disk I/O failed.
        """
        advice = ""
        if self._data.wal_member_id and not self._data.last_status.member_id:
            advice = (
                "; if you have emptied the data directory after a recovery or restore, move the content of "
                f"{self._directory.wal} aside too"
            )
        async with self._client.listening(self):
            while True:
                try:
                    if not await self._decide():
                        return
                    break
                except MustWait as wait:
                    await self._client.wait(f"replace this member ({self._damage.reason})", f"{wait}{advice}")
        self._watch.require_unchanged()
        damage = self._damage
        path = self._directory.set_member_aside(f"{damage.member_id:x}", damage.is_intact)
        description = f"moved the data of removed member {damage.member_id:x} to {path}"
        if damage.is_intact:
            description += (
                "; it is never deleted automatically, because after a recovery it may hold writes that the "
                "cluster lacks"
            )
        self._environment.actions.record("set_data_aside", description)

    def dialed(self) -> None:
        """Ignore a dial: a member with data never counts as empty."""

    def respond(self, kind: str, body: bytes) -> Deferred[bytes]:
        """Report that this member cannot use its data."""
        if kind != STATUS_REQUEST:
            raise RequestError("this member has damaged data")
        try:
            self._watch.require_unchanged()  # The leader asks just before it removes this member.
        except (DirectoryChangedError, OSError) as error:
            raise RequestError(str(error)) from error
        return succeed(encode(self._client.local_status(State.DAMAGED, self._process_identity)))

    async def _decide(self) -> bool:
        """Return true once the data may be moved aside, or false if it is to be opened again."""
        client, local = self._client, self._data.last_status
        member_id = local.member_id or self._data.wal_member_id
        # The seeds may have been changed since this member's removal.
        trusted_cluster_id = local.cluster_id if self._data.is_removed else 0
        statuses = await client.statuses(
            self._process_identity, False, other_member_urls(local), member_id, trusted_cluster_id
        )
        self._watch.require_unchanged()
        self._check_wal_owner(statuses)
        if self._data.is_removed:
            return await self._was_replaced(statuses, local)
        damage = self._damage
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
        old_id = damage.member_id or client.find_predecessor(status) or self._data.wal_member_id
        local = local._replace(member_id=old_id, cluster_id=status.cluster_id)
        if not damage.is_removal_requested:
            if await self._ask_leader(urls, status, Action.CHECK_REMOVAL, old_id) == Outcome.REMOVED:
                if not await self._was_replaced(statuses, local):
                    raise MustWait(f"member {old_id:x} was removed, but no seed says by whom")
                return True
            self._record(local, damage.is_intact)
        elif status.is_serving and not is_listed(old_id, status):
            return True
        if await self._ask_leader(urls, status, Action.REMOVE, old_id) != Outcome.REMOVED:
            raise MustWait("the leader's response is not understood")
        return True

    async def _was_replaced(self, statuses: Statuses, local: Status) -> bool:
        """Return true if the cluster has replaced the member, and false if nothing confirms its removal."""
        client, now = self._client, self._environment.clock.seconds()
        evidence = gather_removal_evidence(local, statuses)
        witnesses = evidence.witnesses or ({} if evidence.is_still_serving else evidence.forks)
        if not witnesses:
            if evidence.has_static_peer and not (evidence.forks or evidence.is_still_serving):
                raise MemberRemovedError
            if evidence.forks or now - self._confirmed_at >= UNCONFIRMED_SECONDS_MAX:
                return False
            raise MustWait(
                f"no other member confirms its removal: {describe_seeds(statuses) or 'there is none'}"
            )
        self._confirmed_at = now
        if successors := {
            urls: witness for urls, witness in witnesses.items() if client.find_predecessor(witness)
        }:
            # While the successor runs, this process is the stale one, and must not touch its data.
            urls, status = client.choose_member(successors)
            successor_id = client.find_predecessor(status)
            if await self._ask_leader(urls, status, Action.CHECK_REMOVAL, successor_id) != Outcome.REMOVABLE:
                raise MustWait(f"its successor, member {successor_id:x}, has just been removed")
        elif not any(local.member_id in status.replaced_ids for status in (local, *witnesses.values())):
            if evidence.witnesses:
                raise MemberRemovedError
            urls, fork = next(iter(witnesses.items()))
            raise MustWait(
                f"the member at {urls[0]} continues {describe_history(fork)} without it; to join that, stop "
                f"this member and start it with its data moved aside; to keep {describe_history(local)} "
                f"instead, do that on the other member"
            )
        self._record(local, is_intact=not self._data.is_proven_damaged)
        return True

    def _check_wal_owner(self, statuses: Statuses) -> None:
        """Raise `MemberError` if the WAL is that of a member elsewhere, whose files must not be renamed."""
        for status in running_members(statuses).values():
            for member in status.members:
                if member.id == self._data.wal_member_id and not have_common_url(
                    member.peer_urls, self._client.local_urls
                ):
                    raise MemberError(
                        f"the WAL in {self._directory.wal} belongs to member {member.id:x} at "
                        f"{','.join(member.peer_urls)}; check --wal-dir"
                    )

    async def _ask_leader(self, urls: PeerURLs, status: Status, action: Action, old_id: int) -> str:
        request = ChangeRequest(action, self._process_identity, cluster_id=status.cluster_id, old_id=old_id)
        return (await self._client.change(urls, request)).outcome

    def _record(self, member: Status, is_intact: bool) -> None:
        damage = Damage(self._damage.reason, member.member_id, member.cluster_id, True, is_intact)
        self._watch.write(lambda: write_damage(self._directory, damage))
        self._damage = damage
