"""
Conformance suite for `ISnapshotter`, which stores the Raft snapshots that a member restarts from.

Mix it into a trial test case and implement ``make`` and ``open_again``::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.snapshotter import SnapshotterKit

    class MySnapshotterTests(SnapshotterKit, SynchronousTestCase):
        def make(self):
            return MySnapshotter(self.mktemp())

        def open_again(self, snapshotter):
            return MySnapshotter(snapshotter.directory)
"""

from typing import TYPE_CHECKING

from zope.interface.verify import verifyObject

from twistedetcd.interfaces import ISnapshotter
from twistedetcd.raft.types import ConfState, Snapshot
from twistedetcd.testing.binary import BINARY

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = ["JOINT_CONF_STATE", "SnapshotterKit"]

JOINT_CONF_STATE = ConfState((1, 2**64 - 1), (3,), (4, 5), (6,), True)


class SnapshotterKit(_TestCaseBase):
    """
    Test case mixin that verifies an `ISnapshotter` implementation.

    Attributes:
        snapshotter: The snapshotter under test, new and empty for each test.
    """

    snapshotter: ISnapshotter

    def setUp(self) -> None:
        self.snapshotter = self.make()

    def make(self) -> ISnapshotter:
        """Return a new snapshotter."""
        raise NotImplementedError

    def open_again(self, snapshotter: ISnapshotter) -> ISnapshotter:
        """Return the snapshotter that a restart would open."""
        raise NotImplementedError

    def saved(self, *places: tuple[int, int]) -> list[Snapshot]:
        """Save a snapshot for each ``(index, term)``, reopen the snapshotter, and return the snapshots."""
        snapshots = [Snapshot(index, term, JOINT_CONF_STATE, b"state") for index, term in places]
        for snapshot in snapshots:
            self.snapshotter.save(snapshot)
        self.snapshotter = self.open_again(self.snapshotter)
        return snapshots

    def test_contract(self) -> None:
        """The snapshotter must provide `ISnapshotter`."""
        verifyObject(ISnapshotter, self.snapshotter)

    def test_none(self) -> None:
        """A new snapshotter holds nothing."""
        self.assertEqual(([], []), (list(self.snapshotter.load()), list(self.snapshotter.list())))
        self.assertEqual(0, self.snapshotter.purge(1, 100))

    def test_newest_first(self) -> None:
        """Snapshots must load unchanged and newest first, ordered by term and then by index."""
        places = [(10, 1), (300, 1), (20, 2), (2**63, 2**40)]
        saved = self.saved(*places)
        self.assertEqual(saved[::-1], list(self.snapshotter.load()))
        self.assertEqual(places[::-1], list(self.snapshotter.list()))

    def test_without_data(self) -> None:
        """The snapshotter must accept a Raft snapshot with empty data."""
        snapshot = Snapshot(1, 1, ConfState((1,)))
        self.snapshotter.save(snapshot)
        self.assertEqual([snapshot], list(self.open_again(self.snapshotter).load()))

    def test_binary_data(self) -> None:
        """A snapshot's data is arbitrary bytes."""
        snapshot = Snapshot(1, 1, ConfState((1,)), BINARY)
        self.snapshotter.save(snapshot)
        self.assertEqual([snapshot], list(self.open_again(self.snapshotter).load()))

    def test_replaced(self) -> None:
        """Saving a snapshot replaces any stored snapshot with the same index and term."""
        self.saved((10, 1))
        again = Snapshot(10, 1, ConfState((9,)), b"x" * 3000)
        self.snapshotter.save(again)
        self.assertEqual([again], list(self.open_again(self.snapshotter).load()))

    def test_purge(self) -> None:
        """`ISnapshotter.purge` removes the oldest until ``keep`` are left; 0 keeps all."""
        saved = self.saved((10, 1), (20, 1), (30, 2), (40, 2))
        self.assertEqual(0, self.snapshotter.purge(0, 40))
        self.assertEqual(0, self.snapshotter.purge(4, 40))
        self.assertEqual(3, self.snapshotter.purge(1, 40))
        self.assertEqual(saved[3:], list(self.snapshotter.load()))

    def test_purge_counts_what_the_log_knows(self) -> None:
        """``purge`` must not remove snapshots above its ``index``, or count them towards ``keep``."""
        saved = self.saved((10, 1), (20, 1), (30, 2))
        self.assertEqual(1, self.snapshotter.purge(1, 20))
        self.assertEqual([saved[2], saved[1]], list(self.snapshotter.load()))
