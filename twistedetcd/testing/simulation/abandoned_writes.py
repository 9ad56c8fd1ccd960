"""
Checks that a member drops a waiting write whose caller has given up, without looking at the member's queues.

A healthy member passes a write to raft at the end of the reactor turn, or of the fsync in flight. So if a
tick finds no ordinary fsync in flight, each write that raft still lacks must be waiting: for its turn, for a
leader or for overloaded storage.

A write that has had its turn may still wait for an fsync, and need not be dropped if its caller gives up only
then. So the wait counts if a tick sees it after the cancellation, or while the member has no leader.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from google.protobuf.message import Message

from twistedetcd.pb.queues import candidate_key
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, TxnRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest
from twistedetcd.raft.types import NO_MEMBER
from twistedetcd.testing.checks.effects import WriteRange, possibly_written_ranges
from twistedetcd.testing.simulation.calls import ServerSideCall
from twistedetcd.testing.simulation.impatient import KEY_PREFIX, election_write
from twistedetcd.testing.simulation.process import MemberProcess


@dataclass(slots=True)
class _Write:
    """The write of a call that has reached the member, until raft gets it."""

    call: ServerSideCall
    path: str
    has_waited: bool = False


class AbandonedWriteMonitor:
    """
    Observes the impatient clients' writes on one member process that is about to start.

    It follows only the first write of a call, and only on the member that received the call. That leaves out
    the clean-up of an abandoned waiter, and forwarded writes, which may both go ahead.

    Args:
        process: The process.
        counts: Receives the statistics of what was exercised.
    """

    def __init__(self, process: MemberProcess, counts: Counter[str]) -> None:
        assert process.assembly is not None, "the member must be initialized"
        self._machine, self._node, self._counts = process.machine, process.assembly.member.node, counts
        self._writes: dict[WriteRange, _Write] = {}
        process.on_call.append(self._on_call)
        self._node.on_tick.append(self._on_tick)
        for name in "propose", "propose_single_member":
            setattr(self._node.raft, name, partial(self._propose, getattr(self._node.raft, name)))

    def _on_call(self, call: ServerSideCall, path: str, message: bytes | None) -> None:
        if message is not None and KEY_PREFIX in message:
            request = _first_write(METHODS[path].request.FromString(message))
            for written in possibly_written_ranges(request):
                self._writes[written] = _Write(call, path)

    def _on_tick(self) -> None:
        raft = self._node.raft
        # An fsync that has taken an election timeout is no ordinary one.
        if 0 < self._node.wal_save_elapsed_ticks < raft.config.election_ticks:
            return
        for write in self._writes.values():
            if not write.has_waited and (write.call.is_cancelled or raft.lead == NO_MEMBER):
                write.has_waited = True
                self._counts["impatient_waits"] += 1

    def _propose(self, method: Callable[[Sequence[bytes]], object], entries: Sequence[bytes]) -> object:
        result = method(entries)
        if result is not False:  # raft's other way to refuse entries is an exception
            for data in entries:
                if KEY_PREFIX in data:
                    self._check_proposal(InternalRaftRequest.FromString(data))
        return result

    def _check_proposal(self, entry: InternalRaftRequest) -> None:
        # The other branch of a join keeps its key's value, so its `WriteRange` equals that of a deletion.
        request = entry.put if entry.HasField("put") else TxnRequest(success=entry.txn.success)
        for written in possibly_written_ranges(request):
            write = self._writes.pop(written, None)
            if write is not None and write.has_waited and write.call.is_cancelled:
                self._machine.world.problem(
                    self._machine.name,
                    f"proposed a waiting write whose caller had given up: {write.path} of {written.key!r}",
                )


def _first_write(request: Message) -> Message:
    match request:
        case LockRequest(name=name, lease=lease):
            return PutRequest(key=candidate_key(name, lease))
        case UnlockRequest(key=key):
            return DeleteRangeRequest(key=key)
    return election_write(request) or request
