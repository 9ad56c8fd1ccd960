"""Read and compare the members' final state at the end of a simulation."""

from functools import partial
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.errors import CompactedError
from twistedetcd.pb.rpc_pb2 import (
    HashKVRequest,
    HashKVResponse,
    RangeRequest,
    RangeResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from twistedetcd.testing.checks import Change, Refused, Witness
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.replacement import list_inactive_journals
from twistedetcd.testing.simulation.voters import voter_mismatch
from twistedetcd.testing.simulation.watchers import WATCH_METHOD_PATH

if TYPE_CHECKING:
    from twistedetcd.pb.kv_pb2 import Event, KeyValue
    from twistedetcd.server.member import EtcdServer
    from twistedetcd.testing.simulation.cluster import Cluster
    from twistedetcd.testing.simulation.machine import Machine
    from twistedetcd.testing.simulation.process import MemberProcess

HISTORY_READ_TIMEOUT_SECONDS = 10.0
"""Timeout for reading one member's history."""
JOB_TIMEOUT_SECONDS = 20.0
"""Timeout for a member of an idle cluster to have no storage job in progress."""


class UnreadableMemberError(Exception):
    """A member's data could not be read after all faults had ended."""


class _HistoryCompactedError(UnreadableMemberError):
    """A member refused a read because it had compacted the revision."""


def check_membership(cluster: Cluster) -> None:
    """Check that members agree on membership, auth and alarms, and that Raft's configuration matches."""
    first: tuple[str, object] | None = None
    first_auth: tuple[str, object] | None = None
    for machine in cluster.machines:
        assert machine.process is not None and machine.process.assembly is not None, (
            "the member must be running"
        )
        member = machine.process.assembly.member
        known = [(peer.id, peer.is_learner, peer.peer_urls) for peer in member.cluster.members]
        if mismatch := voter_mismatch(member):
            cluster.world.problem(machine.name, mismatch)
        if first is None:
            first = machine.name, known
        elif first[1] != known:
            cluster.world.problem(machine.name, f"has members {known}, but {first[0]} has {first[1]}")
        auth = _read_auth_and_alarms(member)
        if first_auth is None:
            first_auth = machine.name, auth
        elif first_auth[1] != auth:
            cluster.world.problem(
                machine.name,
                f"has auth and alarms {auth}, but {first_auth[0]} has {first_auth[1]}",
            )
        if machine.stopped_after_removal:
            cluster.world.problem(machine.name, "was notified of its removal but is still a member")


def check_jobs_end(cluster: Cluster) -> None:
    """Check that each member of an idle cluster finishes its storage jobs, and closes their readers."""
    for machine in cluster.machines:
        process = machine.process
        assert process is not None and process.store_monitor is not None, "the member must be running"
        if cluster.wait_until(partial(_has_no_job, process), JOB_TIMEOUT_SECONDS):
            process.store_monitor.check_no_flush_waits()
        else:
            cluster.world.problem(machine.name, f"never ended {' and '.join(_list_jobs(process))}")


def _has_no_job(process: MemberProcess) -> bool:
    return not _list_jobs(process)


def _list_jobs(process: MemberProcess) -> list[str]:
    assert process.assembly is not None and process.store_monitor is not None, "the member must be running"
    member = process.assembly.member
    # The write buffer's own transaction counts as a long read until the first commit renews it.
    long_reads = process.assembly.disk.backend.long_reads.keys() - {member.write_buffer._backend_view}
    is_running_by_job = {
        "a commit": process.store_monitor.is_committing or member.write_buffer.operations,
        "a compaction": member.store.unfinished_compaction is not None,
        "a defragmentation": member.defragmentation.running,
        "an installation": member.snapshot_transfer.is_installing_snapshot,
        "a read": member.store.reading or long_reads,
    }
    return [job for job, is_running in is_running_by_job.items() if is_running]


def check_no_leftover_files(cluster: Cluster) -> None:
    """Check that the members of an idle cluster keep no staged store and no log for each other."""
    for machine in cluster.machines:
        assert machine.process is not None and machine.process.assembly is not None, (
            "the member must be running"
        )
        directory, files = machine.process.assembly.disk.directory, machine.files
        names = list_inactive_journals(directory.store)
        if files.exists(directory.catch_up_directory):
            names += [f"catch-up/{name}" for name in files.list(directory.catch_up_directory)]
        # What a failing disk could not remove is left for the next start.
        if names and not machine.has_had_disk_error:
            cluster.world.problem(machine.name, f"has leftover files: {', '.join(names)}")


def _read_auth_and_alarms(member: EtcdServer) -> object:
    """Return a member's users, roles and alarms in comparable form."""
    auth = member.auth
    return (
        (auth.enabled, auth.revision),
        [(name, auth.user(name).SerializeToString()) for name in auth.users()],
        [(name, auth.role(name).SerializeToString()) for name in auth.roles()],
        [alarm.SerializeToString() for alarm in member.alarms.active()],
    )


async def read_member_history(caller: Caller, machine: Machine, revision: int) -> Witness:
    """
    Read a member's keys at its compact revision, and every later change.

    Args:
        caller: Sends the requests.
        machine: The member's machine.
        revision: The last revision to read.

    Raises:
        UnreadableMemberError: The member returned an error or timed out.
        ValueError: A revision is missing.
    """
    compacted = await _read_compact_revision(caller, machine, revision)
    while True:
        try:
            return await _read_history_since(caller, machine, compacted, revision)
        except _HistoryCompactedError:
            # An automatic compaction can arrive between the calls, even in an idle cluster.
            latest_compacted = await _read_compact_revision(caller, machine, revision)
            if latest_compacted <= compacted:
                raise
            compacted = latest_compacted


async def _read_compact_revision(caller: Caller, machine: Machine, revision: int) -> int:
    hashed = await caller.ask(machine, HashKVRequest(revision=revision))
    if not isinstance(hashed, HashKVResponse):
        raise UnreadableMemberError(f"{machine.name}: HashKV failed: {hashed}")
    return hashed.compact_revision


async def _read_history_since(caller: Caller, machine: Machine, compacted: int, revision: int) -> Witness:
    base: list[KeyValue] = []
    if compacted > 1:
        request = RangeRequest(key=b"\0", range_end=b"\0", revision=compacted, serializable=True)
        found = await caller.ask(machine, request)
        if found == Refused(CompactedError.code, CompactedError.message):
            raise _HistoryCompactedError(f"{machine.name}: range refused at compact revision {compacted}")
        if not isinstance(found, RangeResponse):
            raise UnreadableMemberError(f"{machine.name}: range failed at revision {compacted}: {found}")
        base = list(found.kvs)
    first = max(compacted, 1)
    events = (
        await _WatchEventReader(caller, machine, first + 1, revision).events_deferred
        if revision > first
        else []
    )
    by_revision: dict[int, list[Event]] = {}
    for event in events:
        by_revision.setdefault(event.kv.mod_revision, []).append(event)
    return Witness([Change(*change) for change in by_revision.items()], base, first)


class _WatchEventReader:
    """A watch that collects all events in a range of revisions."""

    def __init__(self, caller: Caller, machine: Machine, start: int, target_revision: int) -> None:
        self._machine = machine
        self._target_revision = target_revision
        self._collected_events: list[Event] = []
        self.events_deferred: Deferred[list[Event]] = Deferred()
        self._timeout_timer = caller.world.clock.callLater(
            HISTORY_READ_TIMEOUT_SECONDS, self._on_read_timeout
        )
        self._watch_call = caller.call(self._on_watch_response, lambda code, text: None)
        self._watch_call.begin(machine, WATCH_METHOD_PATH, None)
        request = WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=start)
        self._watch_call.send(WatchRequest(create_request=request).SerializeToString())

    def _on_watch_response(self, message: bytes) -> None:
        response = WatchResponse.FromString(message)
        self._collected_events += response.events
        if response.compact_revision:
            self._timeout_timer.cancel()
            self._watch_call.cancel()
            self.events_deferred.errback(
                _HistoryCompactedError(f"{self._machine.name}: watch refused after the compact revision")
            )
        elif response.events and response.events[-1].kv.mod_revision >= self._target_revision:
            self._timeout_timer.cancel()
            self._watch_call.cancel()
            self.events_deferred.callback(self._collected_events)

    def _on_read_timeout(self) -> None:
        self._watch_call.cancel()
        self.events_deferred.errback(
            UnreadableMemberError(f"{self._machine.name}: timed out reading revision {self._target_revision}")
        )
