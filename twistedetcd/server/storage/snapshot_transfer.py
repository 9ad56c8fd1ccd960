"""
Sends whole stores to members that fell behind, and installs those that come from others.

A store is sent from a view of the engine, which holds up nothing else.  A received one replaces this member's
own in three steps:

1. The engine's content is replaced batch by batch; all readers still see the old store through an older view.
2. The new store is read in, slice by slice.
3. It takes the old one's place in one turn.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.errors import StoppedError, TooManyRequestsError
from twistedetcd.interfaces import (
    IBackend,
    IImage,
    IImageSink,
    IReadTransaction,
    ISnapshotter,
    RunInThread,
    Work,
)
from twistedetcd.raft.types import ConfState, Message, Snapshot
from twistedetcd.server.slices import Slices
from twistedetcd.server.storage.committer import Committer
from twistedetcd.server.storage.snapshot_stats import SnapshotStats
from twistedetcd.util.log_events import log_event
from twistedetcd.util.statistics import Histogram

COMING_MAX = 4  # stores on their way in; there is one leader, and now and then another one before it
IMAGE_BYTES_MAX = 100 * 1024**3  # of a store that another member sends


class Receiving(Protocol):
    """An image on its way to the disk; see `twistedetcd.snap.images.Receiving`."""

    def write(self, chunk: bytes) -> None:
        """Take in what comes next."""

    def finish(self) -> None:
        """Check the whole image and make it durable.  Blocks."""

    def abort(self) -> None:
        """Give it up."""


class Images(Protocol):
    """Makes, keeps and reads images of stores; see `twistedetcd.snap.stores.Images`."""

    def measure(self, view: IReadTransaction) -> Work[IImage]:
        """Make an image of what a view shows; the image closes the view in the end."""

    def receive(self, index: int, bytes_max: int) -> Receiving:
        """Begin to take in an image."""

    def install(self, backend: IBackend, index: int) -> Work[None]:
        """Replace all that a backend has by a received image; each slice is one batch, and blocks."""

    def installed(self, backend: IBackend, index: int) -> None:
        """Remove what is not needed once an image is installed, durably if the engine is durable.  Blocks."""

    def too_late(self, index: int) -> None:
        """Remove the images up to an index.  Blocks."""


class Replica(Protocol):
    """The parts of a member that are read anew after a store was installed."""

    def reload(self) -> Work[Callable[[], tuple[int, int]]]:
        """
        Read the engine's new content.

        Returns:
            A function that puts it in place at once, and returns the index and term that it is at.
        """


class SnapshotTransfer:
    """
    Sends and receives a member's whole stores.

    Args:
        backend: The engine.
        committer: Moves writes into it.
        images: See `Images`.
        snapshotter: Keeps the snapshots that raft knows.
        slices: Runs slow work.
        run_in_writer: The engine's thread.
        run_in_worker: For files.
        mark: Index, term and configuration that a view of the engine is at.
        membership: The membership in a view, as etcd puts it into a snapshot, for members of other versions.
        replica: See `Replica`.
        replaced: Called with what `Replica.reload` returned, once the new store is ready.
        applied: The index of the last applied entry.
        seconds: The clock.

    Attributes:
        received: The stores that other members sent, by their ids.
        installing: Whether a store takes the place of this member's.
        streamed: How long it took to send stores to clients.
    """

    _log = Logger()

    def __init__(
        self,
        backend: IBackend,
        committer: Committer,
        images: Images,
        snapshotter: ISnapshotter,
        slices: Slices,
        run_in_writer: RunInThread,
        run_in_worker: RunInThread,
        mark: Callable[[IReadTransaction], tuple[int, int, ConfState]],
        membership: Callable[[IReadTransaction], bytes],
        replica: Replica,
        replaced: Callable[[Callable[[], tuple[int, int]]], None],
        applied: Callable[[], int],
        seconds: Callable[[], float],
    ) -> None:
        self._backend = backend
        self._committer = committer
        self._images = images
        self._snapshotter = ISnapshotter(snapshotter)
        self._slices = slices
        self._run_in_writer = run_in_writer
        self._run_in_worker = run_in_worker
        self._mark = mark
        self._membership = membership
        self._replica = replica
        self._replaced = replaced
        self._applied = applied
        self._seconds = seconds
        self.received: dict[int, SnapshotStats] = {}
        self.installing = False
        self.streamed = Histogram(0.01, 2, 17)
        self._one_at_a_time = DeferredLock()
        self._coming = 0

    def stop(self) -> Deferred[None]:
        """Give up what is under way; fires once the engine and the disk are at rest."""
        self._slices.stop()
        return self._one_at_a_time.run(lambda: None)

    def alone(self, work: Callable[[], Any]) -> Deferred[Any]:
        """Do what must not happen while a store is installed, or another one begins to be sent."""
        return self._one_at_a_time.run(work)

    # Sending.

    def image(self) -> Deferred[tuple[Snapshot, IImage]]:
        """
        The store as it is now, with the snapshot that says which entry that is.

        Cancel the Deferred to give it up; the caller closes the image.

        Raises:
            StoppedError: The member stops.
            BackendError: The engine refused.
        """
        return Deferred.fromCoroutine(self._image())

    async def _image(self) -> tuple[Snapshot, IImage]:
        view: IReadTransaction = await self._one_at_a_time.run(self._view)  # never of half a store
        try:
            index, term, conf_state = self._mark(view)
            snapshot = Snapshot(index, term, conf_state, self._membership(view))
            image: IImage = await self._slices.run(self._images.measure(view))
        except BaseException:
            view.close()
            raise
        return snapshot, image

    def _view(self) -> Deferred[IReadTransaction]:
        return self._committer.flush(mark=True).addCallback(lambda _: self._backend.read())

    # Receiving.

    def sink(self, message: Message, arrived: Callable[[Message], None]) -> IImageSink:
        """
        Take in a store.

        Args:
            message: Announces the store.
            arrived: Called with the message once the image is durable.

        Raises:
            TooManyRequestsError: `COMING_MAX` stores are on their way already.
            OSError: The disk refused.
        """
        assert message.snapshot is not None, "it announces none"
        if self._coming >= COMING_MAX:
            raise TooManyRequestsError
        receiving = self._images.receive(message.snapshot.index, IMAGE_BYTES_MAX)
        self._coming += 1
        shipments = self.received.setdefault(message.sender, SnapshotStats())
        shipments.begin()
        began = self._seconds()

        def came(succeeded: bool) -> None:
            self._coming -= 1
            shipments.end(self._seconds() - began, succeeded)

        return Sink(receiving, self._run_in_worker, lambda: arrived(message), came)

    def keep(self, snapshot: Snapshot) -> Deferred[None]:
        """Make a received snapshot one that a restart may begin at, once the log vouches for it."""
        return self._run_in_worker(lambda: self._snapshotter.save(snapshot))

    def install(self, snapshot: Snapshot) -> Deferred[None]:
        """
        Replace the store by the image of a snapshot.

        Returns:
            Fires once the new store is durable and in use.

        Raises:
            MemberError: The image cannot be used, or the engine refused; the member must stop.
            StoppedError: The member stops; the next start goes on with the installation.
        """
        self.installing = True
        return self._one_at_a_time.run(lambda: Deferred.fromCoroutine(self._install(snapshot)))

    async def _install(self, snapshot: Snapshot) -> None:
        index = snapshot.index
        log_event(
            self._log.info,
            "applying snapshot",
            current_applied_index=self._applied(),
            incoming_leader_snapshot_index=index,
        )
        await self._committer.hold()
        batches = self._images.install(self._backend, snapshot.index)
        try:
            while await self._run_in_writer(lambda: next(batches, self) is not self):
                if self._slices.stopped:
                    raise StoppedError
        finally:
            batches.close()
        in_place = await self._slices.run(self._replica.reload())
        self._replaced(in_place)
        self._committer.resume()
        self.installing = False
        await self._run_in_worker(lambda: self._images.installed(self._backend, snapshot.index))
        log_event(self._log.info, "applied snapshot", incoming_leader_snapshot_index=index)

    def purge(self) -> Deferred[None]:
        """
        Remove images that raft did not take because they came too late.

        Raises:
            OSError: The disk refused.
        """
        return self._one_at_a_time.run(self._purge)

    def _purge(self) -> Deferred[None]:
        if not self._backend.durable:
            return succeed(None)  # one of them is needed at the next start
        return self._run_in_worker(lambda: self._images.too_late(self._applied()))


@implementer(IImageSink)
class Sink:
    """
    Takes in one image.

    Args:
        receiving: Writes the image.
        run_in_worker: Runs what blocks for long.
        arrived: Called once the image is durable.
        over: Called once, when no more comes, with whether the image is durable.
    """

    def __init__(
        self,
        receiving: Receiving,
        run_in_worker: RunInThread,
        arrived: Callable[[], None],
        over: Callable[[bool], None],
    ) -> None:
        self._receiving = receiving
        self._run_in_worker = run_in_worker
        self._arrived = arrived
        self._over: Callable[[bool], None] | None = over

    def write(self, chunk: bytes) -> None:
        """See `IImageSink.write`."""
        try:
            self._receiving.write(chunk)
        except BaseException:
            self._end(False)
            raise

    def finish(self) -> Deferred[None]:
        """See `IImageSink.finish`."""
        finished = self._run_in_worker(self._receiving.finish).addBoth(self._finished)
        return finished.addCallback(lambda _: self._arrived())

    def _finished(self, result: Any) -> Any:
        self._end(not isinstance(result, Failure))
        return result

    def abort(self) -> None:
        """See `IImageSink.abort`."""
        self._end(False)
        self._receiving.abort()

    def _end(self, succeeded: bool) -> None:
        over, self._over = self._over, None
        if over is not None:
            over(succeeded)
