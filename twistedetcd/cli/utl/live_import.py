"""
Moves a running etcd over to a member of ours: its store, then its watch from there on, until the switch.

A watch shows all changes of a revision in their order, so each becomes the very record that the etcd has: the
revisions are the same, and so is the hash of the keys.  Users, alarms and the store's version come with the
snapshot; leases and the compacted revision are asked for at the end, since no watch shows them.
"""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from twistedetcd.cli.progress import Progress
from twistedetcd.cli.utl.members import new_member
from twistedetcd.cli.utl.restore import Restoration, restore_into
from twistedetcd.client.blocking import Client, Stream
from twistedetcd.client.inbox import CallError, ServerFaultError
from twistedetcd.errors import MemberError
from twistedetcd.interfaces import IBackend
from twistedetcd.mvcc import revision as revisions
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.lease_pb2 import Lease
from twistedetcd.pb.rpc_pb2 import (
    CORRUPT,
    AlarmRequest,
    AlarmResponse,
    AuthenticateRequest,
    AuthenticateResponse,
    AuthStatusRequest,
    AuthStatusResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    SnapshotRequest,
    SnapshotResponse,
    StatusRequest,
    StatusResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.schema import KEY, LEASE, META, SCHEDULED_COMPACT

POLL_SECONDS = 0.1
LOOK_SECONDS = 1.0
"""How often the etcd is asked how far it is."""
LAST_SECONDS_MAX = 30.0
"""How long the last changes may take to arrive, once there are no more."""


def _watch_all(start: int) -> WatchRequest:
    """A request to watch all keys from a revision on."""
    wanted = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
    return WatchRequest(create_request=wanted)


class Access(NamedTuple):
    """How to reach an etcd."""

    url: str
    user: str = ""
    """``NAME:PASSWORD``, if it has authentication on."""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


class Source:
    """
    A running etcd.

    Raises:
        MemberError: It cannot be reached, or refuses; as all methods.
    """

    def __init__(self, access: Access) -> None:
        self._access = access
        self._token = b""
        self._calls = self.connect()
        if access.user:
            name, _, password = access.user.partition(":")
            request = AuthenticateRequest(name=name, password=password)
            answer = self.ask("Auth/Authenticate", request, AuthenticateResponse)
            self._calls.token = self._token = answer.token.encode()

    def connect(self) -> Client:
        """Return another connection."""
        url = urlsplit(self._access.url if "//" in self._access.url else f"//{self._access.url}")
        tls = None
        if url.scheme == "https":
            tls = ssl.create_default_context(cafile=self._access.ca_file or None)
            tls.set_alpn_protocols(["h2"])
            if self._access.cert_file:
                tls.load_cert_chain(self._access.cert_file, self._access.key_file)
        client = Client(url.port or 2379, host=url.hostname or "127.0.0.1", tls=tls)
        client.token = self._token
        return client

    def ask(self, method: str, request: Any, response: Any) -> Any:
        """Make a unary call."""
        return response.FromString(
            self._calls.call(f"/etcdserverpb.{method}".encode(), request.SerializeToString())
        )

    def stream(self, method: str, request: Any, lasts: bool = False) -> Stream:
        """Begin a call whose answer has many messages, on a connection of its own."""
        return self.connect().stream(f"/etcdserverpb.{method}".encode(), request.SerializeToString(), lasts)

    def status(self) -> StatusResponse:
        """What it says of itself."""
        return self.ask("Maintenance/Status", StatusRequest(), StatusResponse)  # type: ignore[no-any-return]

    def auth_revision(self) -> int:
        """It grows with each change of users, roles and rights; 0 where there never was one."""
        try:
            return int(self.ask("Auth/AuthStatus", AuthStatusRequest(), AuthStatusResponse).authRevision)
        except CallError:  # etcd 3.4 does not know the question
            return 0

    def save(self, path: str, progress: Progress) -> None:
        """Write its snapshot to a file."""
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            for message in self.stream("Maintenance/Snapshot", SnapshotRequest()):
                piece = SnapshotResponse.FromString(message)
                file.write(piece.blob)
                progress(file.tell() / (file.tell() + piece.remaining_bytes) / 2)

    def set_alarm(self, action: int) -> None:
        """Have it refuse all changes, or take them again."""
        request = AlarmRequest(action=action, alarm=CORRUPT)  # type: ignore[arg-type]
        request.memberID = self.status().header.member_id
        self.ask("Maintenance/Alarm", request, AlarmResponse)

    def leases(self) -> dict[bytes, bytes | None]:
        """Its leases as they are stored; what remains of them begins anew, as after any change of leader."""
        found: dict[bytes, bytes | None] = {}
        for lease in self.ask("Lease/LeaseLeases", LeaseLeasesRequest(), LeaseLeasesResponse).leases:
            asked = LeaseTimeToLiveRequest(ID=lease.ID)
            ttl = self.ask("Lease/LeaseTimeToLive", asked, LeaseTimeToLiveResponse).grantedTTL
            record = Lease(ID=lease.ID, TTL=ttl)
            found[(lease.ID & 0xFFFF_FFFF_FFFF_FFFF).to_bytes(8, "big")] = record.SerializeToString()
        return found

    def compact_revision(self) -> int:
        """The revision that it was compacted at; 0 if it never was."""
        request = _watch_all(1)
        watch = self.stream("Watch/Watch", request, lasts=True)
        while True:
            for message in watch.receive():
                answer = WatchResponse.FromString(message)
                if answer.compact_revision or not answer.created:
                    return int(answer.compact_revision)


class Changes:
    """
    The changes of all keys from a revision on, as the records that the store has of them.

    Args:
        source: Whose.
        start: The revision.

    Attributes:
        revision: The last one of which all changes were taken, or are being taken.
    """

    def __init__(self, source: Source, start: int) -> None:
        self._watch = source.stream("Watch/Watch", _watch_all(start), lasts=True)
        self.revision = start - 1
        self._count = 0

    def take(self) -> dict[bytes, bytes | None]:
        """
        Return the next records, if there are any within a moment.

        Raises:
            MemberError: The etcd was compacted above them.
        """
        records: dict[bytes, bytes | None] = {}
        for message in self._watch.receive(POLL_SECONDS):
            answer = WatchResponse.FromString(message)
            if answer.canceled:
                why = answer.cancel_reason or f"compacted at revision {answer.compact_revision}"
                raise MemberError(f"the etcd has ended the watch ({why}): begin again")
            for event in answer.events:
                self._add(event, records)
        return records

    def _add(self, event: Event, records: dict[bytes, bytes | None]) -> None:
        changed = event.kv
        if changed.mod_revision != self.revision:
            self.revision, self._count = changed.mod_revision, 0
        if event.type == Event.DELETE:
            key = revisions.record_key(self.revision, self._count) + revisions.TOMBSTONE
            records[key] = KeyValue(key=changed.key).SerializeToString()
        else:
            records[revisions.record_key(self.revision, self._count)] = changed.SerializeToString()
        self._count += 1


class Moved(NamedTuple):
    """What has been moved."""

    revision: int
    seconds: float
    """For how long the etcd has refused changes by now."""


def move(
    access: Access,
    wanted: Restoration,
    may_switch: Callable[[], bool],
    say: Callable[[str], None],
    progress: Progress,
) -> Moved:
    """
    Make a member of ours that has what a running etcd has; from the switch on that one takes no changes.

    Args:
        access: The etcd.
        wanted: The member.
        may_switch: Asked again and again once the member has nearly everything.
        say: Is told what happens.
        progress: Is told how much of the store is copied.

    Raises:
        MemberError: The etcd cannot be reached or refuses, or something is in the way; it goes on as before.
        OSError: The disk refused.
    """
    with _plainly(access.url):
        source = Source(access)
        users, first = source.auth_revision(), source.status().header.revision + 1
        moving = _Moving(source, first, users, may_switch, say)
        try:
            with new_member(wanted.data_dir, wanted.wal_dir) as member:
                path = os.path.join(member.directory, "download.db")
                source.save(path, progress)
                restore_into(member, path, wanted, lambda done: progress((1 + done) / 2), moving.follow)
                os.remove(path)
        except BaseException:
            moving.give_up()
            raise
    return Moved(moving.revision, time.monotonic() - moving.since)


class _Moving:
    """What happens between the copy of the store and the new member."""

    def __init__(
        self,
        source: Source,
        first: int,
        users: int,
        may_switch: Callable[[], bool],
        say: Callable[[str], None],
    ) -> None:
        self._source = source
        self._changes = Changes(source, first)  # from now on, so that nothing is compacted before it is read
        self._users = users
        self._may_switch = may_switch
        self._say = say
        self.revision = 0
        self.since = 0.0

    def follow(self, backend: IBackend) -> None:
        """Write the changes to the new store until the switch, then what no watch shows."""
        self._say("The store is copied; its changes follow.")
        goal = self._source.status().header.revision
        self._write_up_to(goal, backend, None)
        self._say("The changes are there as they happen.")
        while not self._may_switch():
            self._write(backend)
        self.since = time.monotonic()
        self._source.set_alarm(AlarmRequest.ACTIVATE)
        self.revision = self._source.status().header.revision
        self._write_up_to(self.revision, backend, self.since + LAST_SECONDS_MAX)
        if self._source.auth_revision() != self._users:
            raise MemberError("users or roles were changed meanwhile: begin again")
        view = backend.read()
        old = dict.fromkeys(key for key, _ in view.range(LEASE, b"", None))
        view.close()
        batch = {LEASE: {**old, **self._source.leases()}}
        if compacted := self._source.compact_revision():
            batch[META] = {SCHEDULED_COMPACT: revisions.record_key(compacted, 0)}
        backend.write(batch)

    def _write(self, backend: IBackend) -> None:
        if records := self._changes.take():
            backend.write({KEY: records})

    def _write_up_to(self, revision: int, backend: IBackend, until: float | None) -> None:
        """Write all changes up to a revision: each has some."""
        while self._changes.revision < revision:
            self._write(backend)
            if until is not None and time.monotonic() > until:
                raise MemberError(f"the etcd's changes up to revision {revision} have not arrived")

    def give_up(self) -> None:
        """Let the etcd take changes again, if it was told not to."""
        if self.since:
            self._source.set_alarm(AlarmRequest.DEACTIVATE)


@contextmanager
def _plainly(url: str) -> Iterator[None]:
    """Say what an etcd refuses, or why it is not reached, in one sentence."""
    try:
        yield
    except CallError as error:
        raise MemberError(f"the etcd at {url} refuses: {error}") from error
    except (ServerFaultError, ConnectionError, TimeoutError, ssl.SSLError) as error:
        raise MemberError(f"the etcd at {url} cannot be reached: {error}") from error
