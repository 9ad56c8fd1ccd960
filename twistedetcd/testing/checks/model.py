"""An in-memory reference model of etcd's key-value store that keeps every version of every key."""

from bisect import bisect_right, insort
from collections.abc import Collection, Iterable, Sequence

from google.protobuf.message import Message

from twistedetcd.errors import CompactedError, EtcdError, FutureRevisionError, LeaseExistError
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    ResponseHeader,
)
from twistedetcd.testing.checks.dry_run import RequestDryRun
from twistedetcd.testing.checks.ranges import keys_in_range


class ReferenceModel:
    """
    A reference model of the MVCC store and its leases, without replication.

    Attributes:
        revision: The current revision; 1 before the first write.
        compact_revision: The lowest readable revision; -1 before the first compaction.
    """

    def __init__(
        self, base: Iterable[KeyValue] = (), revision: int = 1, *, strict_leases: bool = True
    ) -> None:
        """
        Args:
            base: The records that exist at ``revision``.
            revision: The initial revision.
            strict_leases: Whether a lease must be granted before use.  Disable this to replay key events,
                which do not show when leases were granted.
        """
        self.revision = revision
        self.compact_revision = -1 if revision == 1 else revision
        self._granted_lease_ids: set[int] | None = set() if strict_leases else None
        self._sorted_keys: list[bytes] = []
        self._revisions_by_key: dict[bytes, list[int]] = {}
        self._versions_by_key: dict[bytes, list[KeyValue | None]] = {}
        self._keys_by_lease: dict[int, set[bytes]] = {}
        for item in base:
            self._store_key_version(item.key, item.mod_revision, item)

    # Reading.

    def get(self, key: bytes) -> KeyValue | None:
        """Return a key's current record, or ``None`` if the key does not exist."""
        records = self._versions_by_key.get(key)
        return records[-1] if records else None

    def get_at_revision(self, key: bytes, revision: int) -> KeyValue | None:
        """Return a key's record at a past revision, or ``None`` if the key did not exist."""
        position = bisect_right(self._revisions_by_key.get(key, ()), revision)
        return self._versions_by_key[key][position - 1] if position else None

    def scan(self, key: bytes, range_end: bytes, revision: int) -> list[KeyValue]:
        """Return the records in a key range at a revision, sorted by key."""
        names = keys_in_range(self._sorted_keys, key, range_end) if range_end else [key]
        if revision >= self.revision:
            found = [self.get(name) for name in names]
        else:
            found = [self.get_at_revision(name, revision) for name in names]
        return [item for item in found if item is not None]

    def has_lease(self, lease: int) -> bool:
        """Return whether the lease exists; always true without ``strict_leases``."""
        return self._granted_lease_ids is None or lease in self._granted_lease_ids

    def keys_of_lease(self, lease: int) -> Collection[bytes]:
        """Return the keys attached to a lease."""
        return self._keys_by_lease.get(lease, ())

    # Requests.

    def evaluate(self, request: Message) -> tuple[Message, list[Event]]:
        """
        Evaluate a Range, Put, DeleteRange, Txn or LeaseRevoke request without changing the model.

        Returns:
            The response, whose header has only a revision; and the events of the next revision, if any.

        Raises:
            EtcdError: The server would reject the request.
        """
        dry_run = RequestDryRun(self)
        response = dry_run.run(request)
        return response, dry_run.events

    def commit(self, events: Sequence[Event]) -> None:
        """Add a revision with these events, unless there are none."""
        self.revision += bool(events)
        for event in events:
            self._store_key_version(
                event.kv.key, self.revision, None if event.type == Event.DELETE else event.kv
            )

    def apply(self, request: Message) -> Message:
        """
        Apply a Compaction, a LeaseGrant, or any request that `evaluate` accepts.

        Returns:
            The response, whose header has only a revision.

        Raises:
            EtcdError: The request was rejected and the model is unchanged.
        """
        if isinstance(request, CompactionRequest):
            return self._apply_compaction(request.revision)
        if isinstance(request, LeaseGrantRequest):
            return self._apply_lease_grant(request)
        response, events = self.evaluate(request)
        self.commit(events)
        if isinstance(request, LeaseRevokeRequest) and self._granted_lease_ids is not None:
            self._granted_lease_ids.discard(request.ID)
        return response

    def _apply_compaction(self, revision: int) -> CompactionResponse:
        error: type[EtcdError] | None = None
        if revision <= self.compact_revision:
            error = CompactedError
        elif revision > self.revision:
            error = FutureRevisionError
        if error is not None:
            raise error
        self.compact_revision = revision
        return CompactionResponse(header=ResponseHeader(revision=self.revision))

    def _apply_lease_grant(self, request: LeaseGrantRequest) -> LeaseGrantResponse:
        if self._granted_lease_ids is not None:
            if request.ID in self._granted_lease_ids:
                raise LeaseExistError
            self._granted_lease_ids.add(request.ID)
        return LeaseGrantResponse(
            header=ResponseHeader(revision=self.revision), ID=request.ID, TTL=request.TTL
        )

    def _store_key_version(self, key: bytes, revision: int, item: KeyValue | None) -> None:
        before = self.get(key)
        if key not in self._versions_by_key:
            insort(self._sorted_keys, key)
            self._versions_by_key[key], self._revisions_by_key[key] = [], []
        if before is not None and before.lease:
            self._keys_by_lease[before.lease].discard(key)
        if item is not None and item.lease:
            self._keys_by_lease.setdefault(item.lease, set()).add(key)
        self._versions_by_key[key].append(item)
        self._revisions_by_key[key].append(revision)
