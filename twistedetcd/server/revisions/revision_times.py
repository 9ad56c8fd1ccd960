"""
A member's local index from revisions to wall-clock times.

Log entries carry no time, and the time at which a member applies one is wrong during replay and catch-up.
Instead, each member samples the leader's revision twice a second.  A revision has a time only if it appeared
between two samples that are close together.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from itertools import starmap
from struct import Struct
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.errors import BadAnswerError, EtcdError, NotLeaderError
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.messaging.peer_rpcs import CURRENT_REVISION_RPC, SAMPLES_RPC
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.rpc import decode_uint64
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

SAMPLE_INTERVAL_SECONDS = 0.5
SAMPLE_GAP_MS_MAX = 2000
"""Revisions that appear between samples further apart than this have no time."""
RESPONSE_DELAY_SECONDS_MIN = 1.0
RESPONSE_DELAY_ELECTION_FRACTION = 0.2
"""
A sample is dated when it arrives, so a late one is dropped: after a second, or after this fraction of the
election timeout, which should be ten round trips. With the RPC's whole timeout, a pause could misdate
revisions by that much.
"""
INDEXED_REVISIONS_MAX = 131_072
"""Maximum revisions in the time index: 18 hours of continuous writes. Idle periods take no space."""
JOURNAL_RECORD_STRUCT = Struct(">4q")
"""The on-disk record: two consecutive (revision, time) samples, so losing one gives no wrong time."""
SAMPLES_PER_RESPONSE_MAX = 20_000
SAMPLE_STRUCT = Struct(">3q")
SAMPLE_RESOLUTION_MS = 100
CLOCK_OFFSET_MS_MAX = 1000
"""The samples of a leader whose clock differs by more than this are not used."""


class RevisionSample(NamedTuple):
    """The first and the last time at which a revision was seen to be current, in Unix milliseconds."""

    revision: int
    first_seen_ms: int
    last_seen_ms: int


class RevisionTimes:
    """
    A mapping from each sampled revision to the first and last wall-clock time at which it was current.

    Times are Unix milliseconds, and 0 means unknown.

    Args:
        wall_clock: Returns Unix time in seconds.
        get_local_revision: Returns the local store's revision.
        saved: The records of earlier runs.
        append_to_journal: Appends a record to them.
    """

    _log = Logger()

    def __init__(
        self,
        wall_clock: Callable[[], float],
        get_local_revision: Callable[[], int],
        saved: Iterable[bytes],
        append_to_journal: Callable[[bytes], Deferred[Any]],
    ) -> None:
        self._wall_clock = wall_clock
        self.get_local_revision = get_local_revision
        self._append_to_journal = append_to_journal
        self._is_journal_failing = False
        self._sampled_revisions = array("q")
        self._revision_first_seen_ms = array("q")
        self._revision_last_seen_ms = array("q")
        try:
            for earlier, earlier_ms, later, later_ms in map(JOURNAL_RECORD_STRUCT.unpack, saved):
                self._add_sample(earlier, earlier_ms)
                self._add_sample(later, later_ms)
        except OSError as error:
            self._log.warn("cannot read the saved revision times: {error}", error=error)

    def now_ms(self) -> int:
        """Return the current time, truncated to the tenth of a second that tools display."""
        return int(self._wall_clock() * (1000 // SAMPLE_RESOLUTION_MS)) * SAMPLE_RESOLUTION_MS

    @property
    def oldest_sample_time_ms(self) -> int:
        """The time of the oldest sample."""
        return self._revision_first_seen_ms[0] if self._revision_first_seen_ms else 0

    def observe(self, revision: int) -> None:
        """Record that ``revision`` is the cluster's current one."""
        sample = revision, self.now_ms()
        previous = (
            (self._sampled_revisions[-1], self._revision_last_seen_ms[-1])
            if self._sampled_revisions
            else sample
        )
        if self._add_sample(*sample):
            self._append_to_journal(JOURNAL_RECORD_STRUCT.pack(*previous, *sample)).addCallbacks(
                self._on_journal_saved, self._on_journal_save_failed
            )

    def close(self) -> None:
        """Record the revisions that were applied since the last sample."""
        if self._has_recent_sample() and self.get_local_revision() > self._sampled_revisions[-1]:
            self.observe(self.get_local_revision())

    def _on_journal_saved(self, _: object) -> None:
        self._is_journal_failing = False

    def _on_journal_save_failed(self, failure: Failure) -> None:
        if not self._is_journal_failing:
            self._log.warn("cannot save revision times: {error}", error=failure.getErrorMessage())
        self._is_journal_failing = True

    def _add_sample(self, revision: int, ms: int) -> bool:
        """Record that ``revision`` was current at time ``ms``; return whether it is new to the index."""
        revisions = self._sampled_revisions
        first = self._revision_first_seen_ms
        last = self._revision_last_seen_ms
        if revisions and ms < last[-1] - SAMPLE_GAP_MS_MAX:
            # The clock was set back, so later times are ambiguous.
            self._delete_samples(slice(bisect_left(last, ms - SAMPLE_GAP_MS_MAX), None))
        if revisions and revision < revisions[-1]:  # --force-new-cluster can discard revisions
            self._delete_samples(slice(bisect_right(revisions, revision), None))
        if revisions:
            ms = max(ms, last[-1])
            if revision == revisions[-1]:
                last[-1] = ms
                return False
        if len(revisions) >= INDEXED_REVISIONS_MAX:
            self._delete_samples(slice(INDEXED_REVISIONS_MAX // 64))
        revisions.append(revision)
        first.append(ms)
        last.append(ms)
        return True

    def _delete_samples(self, entries: slice) -> None:
        del (
            self._sampled_revisions[entries],
            self._revision_first_seen_ms[entries],
            self._revision_last_seen_ms[entries],
        )

    def _has_recent_sample(self) -> bool:
        return (
            bool(self._revision_last_seen_ms)
            and 0 <= self.now_ms() - self._revision_last_seen_ms[-1] <= SAMPLE_GAP_MS_MAX
        )

    def _has_no_sample_gap_before(self, position: int) -> bool:
        """
        Return whether revisions were sampled without a gap just before the sample at position ``position``.

        For the position past the end, return whether the last sample is recent.
        """
        if position == len(self._revision_first_seen_ms):
            return self._has_recent_sample()
        return (
            position > 0
            and self._revision_first_seen_ms[position] - self._revision_last_seen_ms[position - 1]
            <= SAMPLE_GAP_MS_MAX
        )

    def samples_from(self, revision: int) -> Iterable[tuple[int, int, int]]:
        """Return the fields of the newest `RevisionSample` records from a revision on, oldest first."""
        columns = self._sampled_revisions, self._revision_first_seen_ms, self._revision_last_seen_ms
        start = max(bisect_left(columns[0], revision), len(columns[0]) - SAMPLES_PER_RESPONSE_MAX)
        return zip(*(column[start:] for column in columns), strict=True)

    def first_seen_times_after(self, revision: int) -> Iterable[tuple[int, int]]:
        """Return every sampled revision after one, oldest first, with the time at which it was first seen."""
        start = bisect_right(self._sampled_revisions, revision)
        return zip(self._sampled_revisions[start:], self._revision_first_seen_ms[start:], strict=True)

    def write_time_ms(self, revision: int) -> int:
        """Return when a revision was written."""
        position = bisect_left(self._sampled_revisions, revision)
        if revision > self.get_local_revision() or not self._has_no_sample_gap_before(position):
            return 0
        return (
            self._revision_first_seen_ms[position]
            if position < len(self._revision_first_seen_ms)
            else self.now_ms()
        )

    def revision_at(self, ms: int) -> int:
        """Return the revision that was current at a time, or 0.  The member must have caught up."""
        if (ahead := ms - self.now_ms()) >= 0:
            return self.get_local_revision() if ahead <= SAMPLE_GAP_MS_MAX else 0
        position = bisect_right(self._revision_first_seen_ms, ms)
        return (
            self._sampled_revisions[position - 1]
            if position
            and (ms <= self._revision_last_seen_ms[position - 1] or self._has_no_sample_gap_before(position))
            else 0
        )


class RevisionSampler:
    """Periodically records the leader's revision in ``RevisionTimes``; a leader also serves it to peers."""

    def __init__(
        self,
        clock: IReactorTime,
        revision_times: RevisionTimes,
        node: RaftNode,
        peers: Peers,
        election_seconds: float,
    ) -> None:
        self._clock = clock
        self.revision_times = revision_times
        self._node = node
        self._peers = peers
        self._election_seconds = election_seconds
        self._sample_timer = Timer(clock)
        self._last_timer_fired_ms = revision_times.now_ms()
        self._trust_own_leadership_after = clock.seconds()
        peers.rpc.handlers[CURRENT_REVISION_RPC.name] = self._handle_revision_rpc
        peers.rpc.handlers[SAMPLES_RPC.name] = self._handle_samples_rpc

    def start(self) -> None:
        """Start sampling the leader's revision periodically."""
        self._last_timer_fired_ms = self.revision_times.now_ms()
        self._sample_timer.start_aligned(SAMPLE_INTERVAL_SECONDS, self._on_sample_timer)

    def stop(self) -> None:
        if self._sample_timer.is_pending:
            self._sample_timer.stop()
            self.revision_times.close()

    def _on_sample_timer(self) -> None:
        self._detect_process_pause()
        self.start()
        self.sample()

    def _detect_process_pause(self) -> None:
        """
        Distrust this member's leadership for two election timeouts after the process was paused.

        It can take that long to learn that another leader was elected.
        """
        if (
            self.revision_times.now_ms() - self._last_timer_fired_ms > SAMPLE_GAP_MS_MAX
            and not self._node.raft.is_sole_voter
        ):
            self._trust_own_leadership_after = self._clock.seconds() + 2 * self._election_seconds

    def _handle_revision_rpc(self, body: bytes) -> Deferred[bytes]:
        self._detect_process_pause()
        node = self._node
        is_current = node.is_leader and node.applied_term == node.raft.term
        if not is_current or self._clock.seconds() < self._trust_own_leadership_after:
            raise NotLeaderError
        return succeed(self.revision_times.get_local_revision().to_bytes(8, "big"))

    def _handle_samples_rpc(self, body: bytes) -> Deferred[bytes]:
        times = self.revision_times
        samples = starmap(SAMPLE_STRUCT.pack, times.samples_from(decode_uint64(body)))
        return succeed(times.now_ms().to_bytes(8, "big") + b"".join(samples))

    async def fetch_leader_samples(self, revision: int) -> list[RevisionSample]:
        """
        Return the leader's samples from a revision on; none if its clock disagrees with this member's.

        Raises:
            EtcdError: There is no leader, or it does not respond or lacks this RPC.
        """
        if not self._node.raft.lead:
            raise NotLeaderError
        request = max(0, revision).to_bytes(8, "big")
        response = await self._peers.rpc.ask(self._node.raft.lead, SAMPLES_RPC, request)
        if len(response) % SAMPLE_STRUCT.size != 8:
            raise BadAnswerError
        if abs(decode_uint64(response[:8]) - self.revision_times.now_ms()) > CLOCK_OFFSET_MS_MAX:
            return []
        return list(starmap(RevisionSample, SAMPLE_STRUCT.iter_unpack(response[8:])))

    def sample(self) -> None:
        """Record the leader's current revision and the time; record nothing if no leader responds."""
        if self._node.raft.lead and self._sample_timer.is_pending:
            response = self._peers.rpc.ask(self._node.raft.lead, CURRENT_REVISION_RPC, b"")
            sampled = response.addCallback(self._on_sample_response, self.revision_times.now_ms())
            sampled.addErrback(lambda failure: failure.trap(EtcdError))

    def _on_sample_response(self, response: bytes, requested_ms: int) -> None:
        limit_seconds = max(
            RESPONSE_DELAY_SECONDS_MIN, RESPONSE_DELAY_ELECTION_FRACTION * self._election_seconds
        )
        if (
            self._sample_timer.is_pending
            and self.revision_times.now_ms() - requested_ms <= limit_seconds * 1000
        ):
            self.revision_times.observe(decode_uint64(response))
