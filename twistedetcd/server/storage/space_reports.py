"""What the members tell each other about their stores, and the quota that follows from the fullest one."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil
from struct import Struct
from typing import NamedTuple

from google.protobuf.message import DecodeError
from twisted.internet.defer import Deferred, gatherResults, succeed

from twistedetcd.errors import Code, EtcdError
from twistedetcd.mvcc.revision import main_revision_of
from twistedetcd.pb.inspect_pb2 import MemberOverview
from twistedetcd.schema import FINISHED_COMPACTION_KEY, META
from twistedetcd.server.member import MemberState
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.rpc import RPC_TIMEOUT_SECONDS, decode_uint64
from twistedetcd.server.storage.quota import Quota
from twistedetcd.server.storage.revision_ages import RevisionAges

SPACE_REPORT_RPC = "space-report"
"""The peer RPC that returns a `SpaceReport`, given an age in milliseconds in eight bytes."""
OVERVIEW_RPC = "overview"
"""The console's peer RPC, which is the only way to learn the size of a member of release 0.3.0."""
SPACE_REPORT_STRUCT = Struct(">5q?")
WRITE_WAIT_SECONDS_MAX = 5.0
"""Writes wait for history that may be compacted within this time, which is below the request timeout."""
PEAK_WINDOW_SECONDS = 60.0
COMPARED_QUOTA_SHARE_MIN = 0.5
"""Below this share of a peer's quota, the fixed overhead of a backend would distort the comparison."""


class SpaceReport(NamedTuple):
    """
    The state of a member's store.

    Attributes:
        used_bytes: Its size in use.
        quota_bytes: Not positive without a quota.
        freed_revision: The revision of its last finished compaction, or -1 if it does not report that.
        old_revision: The newest revision that has the requested age, or 0.
        soon_old_revision: The same in `WRITE_WAIT_SECONDS_MAX`.
        wants_to_defragment: Whether it is defragmenting automatically, or about to.
    """

    used_bytes: int
    quota_bytes: int
    freed_revision: int = -1
    old_revision: int = 0
    soon_old_revision: int = 0
    wants_to_defragment: bool = False

    @property
    def is_from_overview(self) -> bool:
        """Whether the member lacks ``--quota-auto-compact``, and so leaves its store to the others."""
        return self.freed_revision < 0

    @property
    def quota_share(self) -> float:
        """The share of the quota that is in use."""
        return self.used_bytes / self.quota_bytes if self.quota_bytes > 0 else 0.0


class SpaceReports:
    """
    Serves this member's `SpaceReport`, and collects those of its peers.

    Attributes:
        keep_seconds: The age at which history may be compacted.
        latest: The reports of the peers that responded to the last `poll`, by member ID.
        wants_to_defragment: What this member reports.
    """

    def __init__(
        self,
        now: Callable[[], float],
        state: MemberState,
        quota: Quota,
        peers: Peers,
        ages: RevisionAges,
        keep_seconds: float,
    ) -> None:
        self._now = now
        self._store, self._write_buffer = state.store, state.pending
        self._quota, self._peers, self._ages = quota, peers, ages
        self.keep_seconds = keep_seconds
        self.latest: dict[int, SpaceReport] = {}
        self.wants_to_defragment = False
        self._peaks: deque[tuple[float, int, float]] = deque(maxlen=2)
        """For each half of the window: its end, this store's largest size, and the peers' largest share."""
        peers.rpc.handlers[SPACE_REPORT_RPC] = self._handle_report_rpc

    def _handle_report_rpc(self, body: bytes) -> Deferred[bytes]:
        return succeed(SPACE_REPORT_STRUCT.pack(*self._local_report(decode_uint64(body) / 1000)))

    def _local_report(self, keep_seconds: float) -> SpaceReport:
        finished = self._write_buffer.get_committed(META, FINISHED_COMPACTION_KEY)
        return SpaceReport(
            self._write_buffer.size_in_use_bytes(),
            self._quota.bytes_max or 0,
            main_revision_of(finished or b""),
            self._ages.revision_of_age(keep_seconds),
            self._ages.revision_of_age(max(0.0, keep_seconds - WRITE_WAIT_SECONDS_MAX)),
            self.wants_to_defragment,
        )

    def old_revisions(self) -> tuple[int, int]:
        """Return the ``old_revision`` and ``soon_old_revision``. A new member knows them only from peers."""
        reports = [self._local_report(self.keep_seconds), *self.latest.values()]
        return max(one.old_revision for one in reports), max(one.soon_old_revision for one in reports)

    def fullest_peer_quota_bytes(self) -> int | None:
        """
        Return the size of this store at which a peer's would reach its quota, if one is half full.

        The sizes are compared at their recent peaks, because members finish a compaction at different times.
        """
        peaks = [peak for peak in self._peaks if self._now() < peak[0] + PEAK_WINDOW_SECONDS / 2]
        share = max((share for _, _, share in peaks), default=0.0)
        return int(max(size for _, size, _ in peaks) / share) if share >= COMPARED_QUOTA_SHARE_MIN else None

    async def poll(self) -> list[SpaceReport]:
        """Ask the connected peers for their reports."""
        peer_ids = [peer_id for peer_id in self._peers.urls if self._peers.is_connected(peer_id)]
        reports = await gatherResults([Deferred.fromCoroutine(self._ask(peer_id)) for peer_id in peer_ids])
        self.latest = {
            peer_id: one for peer_id, one in zip(peer_ids, reports, strict=True) if one is not None
        }
        # Another compaction would not help a peer that has yet to finish the last one.
        shares = [
            one.quota_share
            for one in self.latest.values()
            if one.is_from_overview or one.freed_revision >= self._store.compact_revision
        ]
        if shares:
            if not self._peaks or self._now() >= self._peaks[-1][0]:
                self._peaks.append((self._now() + PEAK_WINDOW_SECONDS / 2, 1, 0.0))
            end, size, share = self._peaks[-1]
            self._peaks[-1] = end, max(size, self._write_buffer.size_in_use_bytes()), max(share, *shares)
        return list(self.latest.values())

    async def _ask(self, peer_id: int) -> SpaceReport | None:
        request = ceil(self.keep_seconds * 1000).to_bytes(8, "big")
        try:
            response = await self._peers.rpc.ask(peer_id, SPACE_REPORT_RPC, request, RPC_TIMEOUT_SECONDS)
        except EtcdError as error:
            return await self._ask_for_overview(peer_id) if error.code is Code.UNIMPLEMENTED else None
        if len(response) < SPACE_REPORT_STRUCT.size:
            return None
        return SpaceReport(*SPACE_REPORT_STRUCT.unpack_from(response))

    async def _ask_for_overview(self, peer_id: int) -> SpaceReport | None:
        try:
            response = await self._peers.rpc.ask(peer_id, OVERVIEW_RPC, b"", RPC_TIMEOUT_SECONDS)
            overview = MemberOverview.FromString(response)
        except (EtcdError, DecodeError):
            return None
        return SpaceReport(overview.used_bytes, overview.quota_bytes)
