"""
Live migration from a running etcd: copy its snapshot, then replay its watch events until the cutover.

A watch delivers all changes of a revision in order, so the copy has the same revisions and key hash as the
source.  Users, alarms and the storage version come from the snapshot.  Leases and the compacted revision do
not appear in watch events and are fetched at the end.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from google.protobuf.message import Message
from twisted.internet.selectreactor import SelectReactor
from twisted.internet.threads import blockingCallFromThread
from twisted.python.failure import Failure

from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.convert import StoreSizeCheck, accept_any_store_size
from twistedetcd.cli.utl.members import stage_member_data_dir
from twistedetcd.cli.utl.restore import RestoreOptions, membership_from_options, restore_into_staging_dir
from twistedetcd.client.connection import Call, Connection
from twistedetcd.client.dialing import Dialer, EndpointAddress
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import Code, EtcdError, MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.files.space import require_free_space
from twistedetcd.interfaces import IBackend
from twistedetcd.mvcc import revision as revisions
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.lease_pb2 import Lease
from twistedetcd.pb.rpc_pb2 import (
    CORRUPT,
    AlarmRequest,
    AuthenticateRequest,
    AuthStatusRequest,
    LeaseLeasesRequest,
    LeaseTimeToLiveRequest,
    SnapshotRequest,
    StatusRequest,
    StatusResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.protocols.tls import TLSFileError, TLSOptions
from twistedetcd.schema import KEY, LEASE, META, SCHEDULED_COMPACTION_KEY

WATCH_POLL_SECONDS = 0.1
RPC_TIMEOUT_SECONDS = 30.0
"""Timeout for connecting, for each response, and for the last events after the cutover."""


class SourceEndpoint(NamedTuple):
    """The address of the source etcd, and the credentials for it."""

    url: str
    user: str = ""
    """``NAME:PASSWORD``, if authentication is enabled."""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""


class SourceCluster:
    """
    Blocking access to the source etcd.  Methods raise `EtcdError` if an RPC fails.

    The client runs on a private reactor in a thread, because the caller blocks on disk I/O for minutes.
    """

    def __init__(self, access: SourceEndpoint) -> None:
        url = urlsplit(access.url if "//" in access.url else f"//{access.url}")
        self._source_address = EndpointAddress(url.scheme, url.hostname or "127.0.0.1", url.port or 2379)
        self._reactor: Any = SelectReactor()
        self._reactor.seconds = time.monotonic
        tls = TLSOptions(
            cert_file=access.cert_file,
            key_file=access.key_file,
            trusted_ca_file=access.ca_file,
            protocols=(b"h2",),
        )
        self._dialer = Dialer(
            self._reactor,
            tls if url.scheme == "https" else None,
            RPC_TIMEOUT_SECONDS,
            silence_seconds=RPC_TIMEOUT_SECONDS,
        )
        self._connection: Connection | None = None
        self._auth_metadata: list[tuple[bytes, bytes]] = []
        self._reactor_thread = Thread(
            target=self._reactor.run, kwargs={"installSignalHandlers": False}, daemon=True
        )
        self._reactor_thread.start()

    def close(self) -> None:
        """Disconnect and stop the reactor."""
        self._reactor.callFromThread(self._reactor.stop)
        self._reactor_thread.join()

    def _ensure_connected(self) -> Any:
        if self._connection is None or self._connection.retire_reason:
            connect: Any = self._dialer.connect
            self._connection = blockingCallFromThread(self._reactor, connect, self._source_address)
        return self._connection

    def call(self, method: str, request: Message) -> Any:
        """Make a unary RPC and return its response."""
        call, path = self._ensure_connected().call, f"/etcdserverpb.{method}"
        return blockingCallFromThread(
            self._reactor, call, path, request, RPC_TIMEOUT_SECONDS, self._auth_metadata
        )

    def stream(self, method: str, request: Message, polls: bool = False) -> Iterator[list[Any]]:
        """
        Start a streaming RPC now, and return its responses in batches.

        With ``polls``, a silent stream yields an empty batch every `WATCH_POLL_SECONDS`, and never times out.
        """
        responses: SimpleQueue[Message | Failure | None] = SimpleQueue()

        def start(connection: Connection) -> Call:
            def on_response(response: Message) -> None:
                call.pause()  # until the queue is drained, so that flow control bounds its size
                responses.put(response)

            call = connection.open(f"/etcdserverpb.{method}", on_response, metadata=self._auth_metadata)
            call.ended.addBoth(responses.put)
            # ``lasts`` keeps the request stream open.  An RPC that takes one request ends it at once.
            is_bidirectional = isinstance(request, WatchRequest)
            call.send(request, lasts=is_bidirectional)
            return call

        def iterate_response_batches(call: Call) -> Iterator[list[Any]]:
            while True:
                try:
                    batch = [responses.get(timeout=WATCH_POLL_SECONDS if polls else RPC_TIMEOUT_SECONDS)]
                except Empty:
                    if not polls:
                        raise UnansweredError(f"the request {method} timed out") from None
                    yield []
                    continue
                batch += [responses.get() for _ in range(responses.qsize())]
                self._reactor.callFromThread(call.resume)
                yield [response for response in batch if isinstance(response, Message)]
                if isinstance(batch[-1], Failure):
                    batch[-1].raiseException()
                if batch[-1] is None:
                    return

        return iterate_response_batches(
            blockingCallFromThread(self._reactor, start, self._ensure_connected())
        )

    def watch(self, start: int, polls: bool = False) -> Iterator[list[WatchResponse]]:
        """Watch all keys from revision ``start``, and return the responses in batches."""
        create = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
        return self.stream("Watch/Watch", WatchRequest(create_request=create), polls)

    def authenticate(self, user: str) -> None:
        """Authenticate as ``NAME:PASSWORD`` for all further RPCs."""
        name, _, password = user.partition(":")
        token = self.call("Auth/Authenticate", AuthenticateRequest(name=name, password=password)).token
        self._auth_metadata = [(b"token", token.encode())]

    def status(self) -> StatusResponse:
        """Return the source member's status."""
        return self.call("Maintenance/Status", StatusRequest())  # type: ignore[no-any-return]

    def auth_revision(self) -> int:
        """Return the auth revision, which grows with each change to users, roles or permissions."""
        try:
            return int(self.call("Auth/AuthStatus", AuthStatusRequest()).authRevision)
        except EtcdError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
            return 0  # etcd 3.4 has no AuthStatus RPC

    def download_snapshot(self, path: str, progress: ProgressCallback) -> None:
        """Download a database snapshot to a file."""
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            for batch in self.stream("Maintenance/Snapshot", SnapshotRequest()):
                for chunk in batch:
                    if not file.tell():
                        size = len(chunk.blob) + chunk.remaining_bytes
                        require_free_space(LocalFiles(), os.path.dirname(path), size, "download the snapshot")
                    file.write(chunk.blob)
                    progress(file.tell() / (file.tell() + chunk.remaining_bytes) / 2)

    def set_corrupt_alarm(self, action: int) -> None:
        """Raise or clear the CORRUPT alarm, which makes the source reject all writes."""
        request = AlarmRequest(action=action, alarm=CORRUPT)  # type: ignore[arg-type]
        request.memberID = self.status().header.member_id
        self.call("Maintenance/Alarm", request)

    def leases(self) -> dict[bytes, bytes | None]:
        """Return all leases as backend records.  Their TTLs restart, as after a leader change."""
        records: dict[bytes, bytes | None] = {}
        for lease in self.call("Lease/LeaseLeases", LeaseLeasesRequest()).leases:
            ttl = self.call("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=lease.ID)).grantedTTL
            record = Lease(ID=lease.ID, TTL=ttl)
            records[(lease.ID & 0xFFFF_FFFF_FFFF_FFFF).to_bytes(8, "big")] = record.SerializeToString()
        return records

    def compact_revision(self) -> int:
        """Return the compacted revision, or 0 if the source was never compacted."""
        if self.status().header.revision <= 1:
            return 0  # a watch of an empty history stays silent
        for batch in self.watch(1):
            for response in batch:
                if response.compact_revision or not response.created:
                    return response.compact_revision
        raise UnansweredError("the watch stream was closed")


class SourceChangeStream:
    """
    The source's watch events from revision ``start``, converted to backend records.

    Attributes:
        revision: The revision of the last event taken.
    """

    def __init__(self, source: SourceCluster, start: int) -> None:
        self._watch_response_batches = source.watch(start, polls=True)
        self.revision = start - 1
        self._sub_revision = 0

    def next_backend_records(self) -> dict[bytes, bytes | None]:
        """
        Return the next records, waiting up to `WATCH_POLL_SECONDS` for them.

        Raises:
            MemberError: The source cancelled the watch, for example after a compaction.
        """
        records: dict[bytes, bytes | None] = {}
        for response in next(
            self._watch_response_batches, [WatchResponse(canceled=True, cancel_reason="stream closed")]
        ):
            if response.canceled:
                reason = response.cancel_reason or f"compacted at revision {response.compact_revision}"
                raise MemberError(f"the source etcd cancelled the watch ({reason}); run the import again")
            for event in response.events:
                self._add_event_to_records(event, records)
        return records

    def _add_event_to_records(self, event: Event, records: dict[bytes, bytes | None]) -> None:
        changed = event.kv
        if changed.mod_revision != self.revision:
            self.revision, self._sub_revision = changed.mod_revision, 0
        if event.type == Event.DELETE:
            key = revisions.record_key(self.revision, self._sub_revision) + revisions.TOMBSTONE_MARK
            records[key] = KeyValue(key=changed.key).SerializeToString()
        else:
            records[revisions.record_key(self.revision, self._sub_revision)] = changed.SerializeToString()
        self._sub_revision += 1


class LiveImportResult(NamedTuple):
    """The result of a live import."""

    revision: int
    read_only_seconds: float
    """How long the source has been rejecting writes."""


def import_live(
    access: SourceEndpoint,
    options: RestoreOptions,
    should_cut_over: Callable[[], bool],
    report: Callable[[str], None],
    progress: ProgressCallback,
    check_size: StoreSizeCheck = accept_any_store_size,
) -> LiveImportResult:
    """
    Create a data directory with the contents of a running etcd, which rejects writes from the cutover on.

    Args:
        access: The source etcd.
        options: The new member's settings.
        should_cut_over: Polled once the copy has caught up; returns true to start the cutover.
        report: Called with status messages.
        progress: Called with the fraction of the snapshot copied.
        check_size: Checks the size of the new database, before the cutover.

    Raises:
        MemberError: An RPC failed or the target is unusable.  A reachable source accepts writes again.
        OSError: Disk I/O failed.
    """
    membership_from_options(options)  # Bad flags are reported before the download.
    try:
        with closing(SourceCluster(access)) as source:
            if access.user:
                source.authenticate(access.user)
            return _LiveImport(source, should_cut_over, report, check_size).run(options, progress)
    except (UnsentError, UnansweredError, TLSFileError) as error:
        raise MemberError(f"the etcd at {access.url} cannot be reached: {error}") from error
    except EtcdError as error:
        raise MemberError(f"the etcd at {access.url} rejected a request: {error}") from error


class _LiveImport:
    """The state of one live import; see `import_live`."""

    def __init__(
        self,
        source: SourceCluster,
        should_cut_over: Callable[[], bool],
        report: Callable[[str], None],
        check_size: StoreSizeCheck,
    ) -> None:
        self._source_cluster = source
        self._auth_revision = source.auth_revision()
        # Watch before downloading the snapshot, so that no event is compacted unread.
        self._change_stream = SourceChangeStream(source, source.status().header.revision + 1)
        self._should_cut_over = should_cut_over
        self._print_notice = report
        self._check_store_size = check_size
        self._cutover_started_at = 0.0

    def run(self, options: RestoreOptions, progress: ProgressCallback) -> LiveImportResult:
        """Create the data directory; on failure, make the source writable again."""
        try:
            with stage_member_data_dir(options.data_dir, options.wal_dir, options.wal) as member:
                path = os.path.join(member.directory, "download.db")
                self._source_cluster.download_snapshot(path, progress)
                restore_into_staging_dir(
                    member,
                    path,
                    options,
                    lambda done: progress((1 + done) / 2),
                    self._replicate_until_cutover,
                )
                os.remove(path)
        except BaseException:
            if self._cutover_started_at:
                self._source_cluster.set_corrupt_alarm(AlarmRequest.DEACTIVATE)
            raise
        return LiveImportResult(self._change_stream.revision, time.monotonic() - self._cutover_started_at)

    def _replicate_until_cutover(self, backend: IBackend) -> None:
        """Replay events until the cutover, then copy the leases and the compacted revision."""
        self._print_notice("Snapshot copied; replaying later changes.")
        self._catch_up_with_source(backend, float("inf"))
        self._check_store_size(backend.size_in_use_bytes())
        self._print_notice("Caught up with the source; ready for the cutover.")
        while not self._should_cut_over():
            self._write_changes_to_backend(backend)
        self._cutover_started_at = time.monotonic()
        self._source_cluster.set_corrupt_alarm(AlarmRequest.ACTIVATE)
        self._catch_up_with_source(backend, self._cutover_started_at + RPC_TIMEOUT_SECONDS)
        if self._source_cluster.auth_revision() != self._auth_revision:
            raise MemberError("users or roles changed during the import; run it again")
        view = backend.read()
        old = dict.fromkeys(key for key, _ in view.range(LEASE, b"", None))
        view.close()
        batch = {LEASE: {**old, **self._source_cluster.leases()}}
        if compacted := self._source_cluster.compact_revision():
            batch[META] = {SCHEDULED_COMPACTION_KEY: revisions.record_key(compacted, 0)}
        backend.write(batch)

    def _write_changes_to_backend(self, backend: IBackend) -> None:
        if records := self._change_stream.next_backend_records():
            backend.write({KEY: records})

    def _catch_up_with_source(self, backend: IBackend, deadline: float) -> None:
        """Replay events up to the source's current revision.  Every revision has at least one event."""
        revision = self._source_cluster.status().header.revision
        while self._change_stream.revision < revision:
            self._write_changes_to_backend(backend)
            if time.monotonic() > deadline:
                raise MemberError(f"timed out waiting for the source's changes up to revision {revision}")
