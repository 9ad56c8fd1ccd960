"""
Live migration from a running etcd: copy its snapshot, then replay its watch events until the cutover.

A watch delivers all changes of a revision in order, so the copy has the same revisions and key hash as the
source.  Users, alarms and the storage version come from the snapshot.  Leases and the compacted revision do
not appear in watch events and are fetched at the end.
"""

import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

from twistedetcd.cli.progress import ProgressCallback
from twistedetcd.cli.utl.convert import StoreSizeCheck, accept_any_store_size
from twistedetcd.cli.utl.import_alarm import UNBLOCK_ADVICE, CutoverAlarm, StillBlockedError
from twistedetcd.cli.utl.import_source import RPC_TIMEOUT_SECONDS, SourceCluster, SourceEndpoint
from twistedetcd.cli.utl.interruptions import Interruptions
from twistedetcd.cli.utl.members import StagedDataDirectory, stage_member_data_dir
from twistedetcd.cli.utl.restore import RestoreOptions, membership_from_options, restore_into_staging_dir
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import EtcdError, MemberError
from twistedetcd.interfaces import IBackend
from twistedetcd.mvcc import revision as revisions
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import (
    WatchResponse,
)
from twistedetcd.protocols.tls import TLSFileError
from twistedetcd.schema import KEY, LEASE, META, SCHEDULED_COMPACTION_KEY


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
        Return the next records, waiting briefly for them.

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
        MemberError: An RPC failed or the target is unusable.  After any failure, the source accepts writes
            again, or this error says how to unblock it.
        OSError: Disk I/O failed.
        KeyboardInterrupt: The process received SIGINT, SIGTERM or SIGHUP.
    """
    membership_from_options(options)  # Bad flags are reported before the download.
    try:
        with Interruptions() as interruptions, closing(SourceCluster(access)) as source:
            source.log_in()
            live_import = _LiveImport(source, should_cut_over, report, check_size)
            return live_import.run(options, progress, interruptions)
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
        print_notice: Callable[[str], None],
        check_size: StoreSizeCheck,
    ) -> None:
        self._source_cluster = source
        self._auth_revision = source.auth_revision()
        # Watch before downloading the snapshot, so that no event is compacted unread.
        self._change_stream = SourceChangeStream(source, source.status().header.revision + 1)
        self._should_cut_over = should_cut_over
        self._print_notice = print_notice
        self._check_store_size = check_size
        self._alarm = CutoverAlarm(source, time.monotonic, time.sleep)
        self._cutover_started_at = 0.0

    def run(
        self, options: RestoreOptions, progress: ProgressCallback, interruptions: Interruptions
    ) -> LiveImportResult:
        """Create the data directory; on failure, make the source writable again."""
        try:
            with stage_member_data_dir(options.data_dir, options.wal_dir, options.wal) as member:
                try:
                    self._fill_data_dir(member, options, progress)
                finally:
                    # What follows must finish: either the commit of the directory, or clearing the alarm.
                    interruptions.ignore()
        except BaseException as error:
            self._unblock_source(error)
            raise
        return LiveImportResult(self._change_stream.revision, time.monotonic() - self._cutover_started_at)

    def _fill_data_dir(
        self, member: StagedDataDirectory, options: RestoreOptions, progress: ProgressCallback
    ) -> None:
        path = os.path.join(member.directory, "download.db")
        self._source_cluster.download_snapshot(path, progress)
        restore_into_staging_dir(
            member, path, options, lambda done: progress((1 + done) / 2), self._replicate_until_cutover
        )
        os.remove(path)
        self._alarm.check_still_blocked(self._change_stream.revision)

    def _unblock_source(self, import_error: BaseException) -> None:
        """Clear the alarm.  This prints nothing, because printing fails once the terminal is gone."""
        try:
            self._alarm.clear()
        except StillBlockedError as error:
            cause = "interrupted" if isinstance(import_error, KeyboardInterrupt) else import_error
            raise MemberError(f"the import failed ({cause}), and {error}; {UNBLOCK_ADVICE}") from error

    def _replicate_until_cutover(self, backend: IBackend) -> None:
        """Replay events until the cutover, then copy the leases and the compacted revision."""
        self._print_notice("Snapshot copied; replaying later changes.")
        self._catch_up_with_source(backend, 0, float("inf"))
        self._check_store_size(backend.size_in_use_bytes())
        self._print_notice("Caught up with the source; ready for the cutover.")
        while not self._should_cut_over():
            self._write_changes_to_backend(backend)
        self._print_notice(f"Blocking the source etcd's writes.  If this import is killed, {UNBLOCK_ADVICE}.")
        self._cutover_started_at = time.monotonic()
        last_revision = self._alarm.activate()
        self._catch_up_with_source(backend, last_revision, self._cutover_started_at + RPC_TIMEOUT_SECONDS)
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

    def _catch_up_with_source(self, backend: IBackend, revision_min: int, deadline: float) -> None:
        """Replay events up to the source's current revision.  Every revision has at least one event."""
        # After a reconnection, the status may come from a member that has not reached ``revision_min``.
        revision = max(revision_min, self._source_cluster.status().header.revision)
        while self._change_stream.revision < revision:
            self._write_changes_to_backend(backend)
            if time.monotonic() > deadline:
                raise MemberError(f"timed out waiting for the source's changes up to revision {revision}")
