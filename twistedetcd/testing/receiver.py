"""Recording test doubles for a peer transport's receiver, snapshot source and snapshot sink."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from twistedetcd.errors import MemberRemovedError
from twistedetcd.interfaces import IImage, IImageSink, IRaftReceiver
from twistedetcd.raft.types import Message


@implementer(IRaftReceiver)
class RecordingReceiver:
    """
    An `IRaftReceiver` that records its calls.

    Attributes:
        messages: The Raft messages received.
        batch_count: Number of `received` calls.
        lost: Peers that were reported unreachable.
        snapshot_reports: Outcomes of snapshots: the member, and whether it was delivered.
        sinks: One sink for each incoming snapshot.
        snapshot_start_error: If set, raised when a snapshot transfer starts.
        write_error: If set, raised when a snapshot chunk is written.
        finished: The Deferred that `RecordingSink.finish` returns.
        on_message: Called with each raft message.
        removal_notice_count: Number of `removed` calls.
        peer_rpc_handler: Peer RPC handler, called with the sender, kind and body.
        removed_members: The members that `admit` refuses.
    """

    def __init__(self, member_id: int = 1, cluster_id: int = 1) -> None:
        self.member_id = member_id
        self.cluster_id = cluster_id
        self.removed_members: set[int] = set()
        self.messages: list[Message] = []
        self.batch_count = 0
        self.lost: list[int] = []
        self.snapshot_reports: list[tuple[int, bool]] = []
        self.sinks: list[RecordingSink] = []
        self.snapshot_start_error: Exception | None = None
        self.write_error: Exception | None = None
        self.finished: Deferred[None] = succeed(None)
        self.on_message: Callable[[Message], object] = id
        self.removal_notice_count = 0
        self.peer_rpc_handler: Callable[[int, str, bytes], Deferred[bytes]] = lambda sender, kind, body: (
            succeed(body)
        )

    def admit(self, sender: int) -> None:
        if sender in self.removed_members:
            raise MemberRemovedError

    def receive(self, message: Message) -> None:
        self.messages.append(message)
        self.on_message(message)

    def received(self) -> None:
        self.batch_count += 1

    def receive_snapshot(self, message: Message) -> RecordingSink:
        if self.snapshot_start_error is not None:
            raise self.snapshot_start_error
        self.sinks.append(RecordingSink(self, message))
        return self.sinks[-1]

    def unreachable(self, member: int) -> None:
        self.lost.append(member)

    def snapshot_sent(self, member: int, delivered: bool) -> None:
        self.snapshot_reports.append((member, delivered))

    def removed(self) -> None:
        self.removal_notice_count += 1

    def answer(self, sender: int, kind: str, body: bytes) -> Deferred[bytes]:
        return self.peer_rpc_handler(sender, kind, body)


@implementer(IImageSink)
class RecordingSink:
    """
    An `IImageSink` that collects a database snapshot in memory.

    Attributes:
        data: The bytes that were written.
        ends: The string ``finish`` or ``abort`` for each call to that method, in order.
    """

    def __init__(self, receiver: RecordingReceiver, message: Message) -> None:
        self._receiver = receiver
        self.message = message
        self.data = b""
        self.ends: list[str] = []

    def write(self, chunk: bytes) -> None:
        assert not self.ends, "sink was written to after finish or abort"
        if self._receiver.write_error is not None:
            raise self._receiver.write_error
        self.data += chunk

    def finish(self) -> Deferred[None]:
        self.ends.append("finish")
        return self._receiver.finished

    def abort(self) -> None:
        self.ends.append("abort")


@implementer(IImage)
class FakeDBSnapshot:
    """
    A fake database snapshot that yields a fixed list of chunks.

    Attributes:
        closed: Number of ``close`` calls.
        before_middle_chunk: Called before the middle chunk is yielded; may raise to simulate a read error.
    """

    def __init__(self, pieces: Sequence[bytes], before_middle_chunk: Callable[[], object] = int) -> None:
        self._chunks = pieces
        self.before_middle_chunk = before_middle_chunk
        self.size_bytes = sum(map(len, pieces))
        self.closed = 0

    def chunks(self) -> Iterator[bytes]:
        for number, piece in enumerate(self._chunks):
            if number == len(self._chunks) // 2:
                self.before_middle_chunk()
            yield piece

    def close(self) -> None:
        self.closed += 1
