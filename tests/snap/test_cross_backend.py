"""Database snapshots are portable between backends."""

import os

from twisted.trial.unittest import SynchronousTestCase
from twistedetcd_parts.engine import SQLiteFactory

from tests.snap.bboltfile import file_of, stored_content
from tests.tiers import extended
from twistedetcd.backends.berkeleydb import BerkeleyDBFactory, db
from twistedetcd.backends.lmdb import LMDBFactory
from twistedetcd.backends.memory import MemoryFactory
from twistedetcd.interfaces import IBackend, IBackendFactory
from twistedetcd.schema import CONSISTENT_INDEX, KEY, META
from twistedetcd.snap.bbolt.reading import DBSnapshotReader
from twistedetcd.snap.bbolt.writing import prepare_db_snapshot
from twistedetcd.snap.install import install
from twistedetcd.util.work import run_to_completion

FACTORIES = [LMDBFactory(), MemoryFactory(), SQLiteFactory(), *([BerkeleyDBFactory()] if db else [])]
CONTENT = {
    KEY: {b"%017d" % number: os.urandom(number % 50) * (number % 400) for number in range(500)},
    META: {CONSISTENT_INDEX: b"\0\0\0\0\0\0\0\7"},
}
OLD_CONTENT = {KEY: {b"%017d" % number: b"old" for number in range(0, 2000, 7)}, b"own": {b"k": b"v"}}


@extended
class CrossBackendTests(SynchronousTestCase):
    """Every pair of backends."""

    def make(self, factory: IBackendFactory) -> IBackend:
        """Open an empty backend."""
        directory = self.mktemp()
        os.makedirs(directory)
        backend = factory.open(directory)
        self.addCleanup(backend.close)
        return backend

    def test_snapshot_of_any_backend_installs_into_any_other(self) -> None:
        for sender in FACTORIES:
            sending = self.make(sender)
            sending.write(CONTENT)
            view = sending.read()
            db_snapshot = b"".join(run_to_completion(prepare_db_snapshot(view)).chunks(1 << 20))
            view.close()
            for receiver in FACTORIES:
                receiving = self.make(receiver)
                receiving.write(OLD_CONTENT)
                run_to_completion(install(receiving, DBSnapshotReader(file_of(db_snapshot))))
                self.assertEqual(CONTENT, stored_content(receiving), (sender.name, receiver.name))
