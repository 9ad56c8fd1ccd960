"""Recording test doubles for a peer transport's receiver, snapshot source and snapshot sink."""

from collections.abc import Callable, Iterator, Sequence

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from twistedetcd.errors import MemberRemovedError
from twistedetcd.interfaces import (
    DirectoryIdentities,
    IConnectionObserver,
    IDirectoryChecker,
    IImage,
    IImageSink,
    IOriginChecker,
    IRaftReceiver,
)
from twistedetcd.raft.types import Message


@implementer(IRaftReceiver, IConnectionObserver)
class RecordingReceiver:
    """
    An `IRaftReceiver` that records its calls.

    Attributes:
        messages: The Raft messages received.
        batches: Number of `received` calls.
        lost: Peers that were reported unreachable.
        lost_proposals: The peer of each `proposals_lost` call.
        reports: Outcomes of snapshots: the member, and whether it was delivered.
        sinks: One sink for each incoming snapshot.
        refusal: If set, raised when a snapshot transfer starts.
        write_error: If set, raised when a snapshot chunk is written.
        finished: The Deferred that `RecordingSink.finish` returns.
        on_message: Called with each raft message.
        removals: Number of `removed` calls.
        answers: Peer RPC handler, called with the sender, kind and body.
        removed_members: The members that `admit` refuses.
    """

    def __init__(self, member_id: int = 1, cluster_id: int = 1) -> None:
        self.member_id = member_id
        self.cluster_id = cluster_id
        self.removed_members: set[int] = set()
        self.messages: list[Message] = []
        self.batches = 0
        self.lost: list[int] = []
        self.lost_proposals: list[int] = []
        self.reports: list[tuple[int, bool]] = []
        self.sinks: list[RecordingSink] = []
        self.refusal: Exception | None = None
        self.write_error: Exception | None = None
        self.finished: Deferred[None] = succeed(None)
        self.on_message: Callable[[Message], object] = id
        self.removals = 0
        self.answers: Callable[[int, str, bytes], Deferred[bytes]] = lambda sender, kind, body: succeed(body)

    def admit(self, sender: int) -> None:
        if sender in self.removed_members:
            raise MemberRemovedError

    def receive(self, message: Message) -> None:
        self.messages.append(message)
        self.on_message(message)

    def received(self) -> None:
        self.batches += 1

    def receive_snapshot(self, message: Message) -> RecordingSink:
        if self.refusal is not None:
            raise self.refusal
        self.sinks.append(RecordingSink(self, message))
        return self.sinks[-1]

    def unreachable(self, member: int) -> None:
        self.lost.append(member)

    def proposals_lost(self, member: int) -> None:
        self.lost_proposals.append(member)

    def snapshot_sent(self, member: int, delivered: bool) -> None:
        self.reports.append((member, delivered))

    def removed(self) -> None:
        self.removals += 1

    def answer(self, sender: int, kind: str, body: bytes) -> Deferred[bytes]:
        return self.answers(sender, kind, body)


@implementer(IDirectoryChecker, IOriginChecker)
class CheckingReceiver(RecordingReceiver):
    """
    A `RecordingReceiver` that checks handshakes as a member does.

    Args:
        directory: The identity of its data directory.
        origin: The origin of its data.

    Attributes:
        used: Those of `IDirectoryChecker` and `IOriginChecker` of which the transport has called a method.
    """

    def __init__(self, member_id: int, cluster_id: int, directory: str, origin: str = "") -> None:
        super().__init__(member_id, cluster_id)
        self._directory, self._origin = directory, origin
        self._directories_by_peer: dict[int, str] = {}
        self.used: set[object] = set()

    def directory_identities(self, peer: int) -> DirectoryIdentities:
        self.used.add(IDirectoryChecker)
        return DirectoryIdentities(self._directory, self._directories_by_peer.get(peer, ""))

    def check_directories(self, peer: int, presented: DirectoryIdentities) -> str:
        self.used.add(IDirectoryChecker)
        if not presented.sender:
            return ""
        if presented.recipient not in ("", self._directory):
            return f"member {self.member_id:x} has lost its data"
        if self._directories_by_peer.setdefault(peer, presented.sender) != presented.sender:
            return f"member {peer:x} has lost its data"
        return ""

    def get_origin(self) -> str:
        self.used.add(IOriginChecker)
        return self._origin

    def check_origin(self, peer: int, presented: str) -> str:
        self.used.add(IOriginChecker)
        return "" if presented in ("", self._origin) else f"member {peer:x} comes from another restore"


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
        half_way: Called before the middle chunk is yielded; may raise to simulate a read error.
    """

    def __init__(self, chunks: Sequence[bytes], half_way: Callable[[], object] = int) -> None:
        self._chunks = chunks
        self.half_way = half_way
        self.size_bytes = sum(map(len, chunks))
        self.closed = 0

    def chunks(self) -> Iterator[bytes]:
        for number, piece in enumerate(self._chunks):
            if number == len(self._chunks) // 2:
                self.half_way()
            yield piece

    def close(self) -> None:
        self.closed += 1
