"""Conformance tests for the example backend, WAL and applier."""

import os
import threading

from twisted.internet.defer import execute
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply.request import Request
from twistedetcd.errors import BackendError, WALError
from twistedetcd.files.local import LocalFiles
from twistedetcd.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from twistedetcd.testing.applier import ApplierKit, requests_of_all_kinds
from twistedetcd.testing.backend import BackendKit
from twistedetcd.testing.wal import WALKit
from twistedetcd.wal.opening import LogOptions
from twistedetcd_parts import engine
from twistedetcd_parts.engine import SQLiteFactory
from twistedetcd_parts.limit import ValueLimitFactory
from twistedetcd_parts.log import SQLiteLogFactory

LOG_OPTIONS = LogOptions(run_in_worker=execute)


class EngineTests(BackendKit, SynchronousTestCase):
    """The SQLite backend conforms to `IBackend`."""

    factory = SQLiteFactory()
    frees_space_at_once = True

    def test_sqlite_wal_is_truncated_despite_an_open_read_transaction(self) -> None:
        self.patch(engine, "LOG_BYTES", 100_000)
        view = self.view()
        for number in range(100):
            self.write(**{f"k{number % 7}": "x" * 10_000})
            view.renew()
        self.assertLess(os.path.getsize(os.path.join(self.directory, "store.sqlite-wal")), 300_000)

    def test_reader_does_not_create_a_deleted_database_again(self) -> None:
        os.remove(self.backend.path)
        self.assertRaises(BackendError, self.backend.read)
        self.assertFalse(os.path.exists(self.backend.path))

    def test_write_waits_for_a_lock_that_another_connection_holds_briefly(self) -> None:
        other = engine.connect(os.path.join(self.directory, "store.sqlite"))
        other.execute("BEGIN IMMEDIATE")
        release = threading.Timer(0.2, other.close)  # SQLite waits on the real clock
        release.start()
        self.addCleanup(release.join)
        self.backend.write({b"bucket": {b"key": b"value"}})
        self.assertEqual(b"value", self.view().get(b"bucket", b"key"))


class LogTests(WALKit, SynchronousTestCase):
    """The SQLite WAL conforms to `IWAL`."""

    factory = SQLiteLogFactory()

    def make(self):
        self.directory = os.path.abspath(self.mktemp())
        return self.factory.create(LocalFiles(), self.directory, b"whose", LOG_OPTIONS)

    def open_again(self, wal, index, term):
        return self.factory.open(LocalFiles(), self.directory, index, term, LOG_OPTIONS)

    def test_locked_wal_raises_wal_error_caused_by_blocking_io_error(self) -> None:
        """The member relies on this cause."""
        error = self.assertRaises(WALError, self.factory.check_free, LocalFiles(), self.directory)
        self.assertIsInstance(error.__cause__, BlockingIOError)


class LimitTests(ApplierKit, SynchronousTestCase):
    """`ValueLimit` conforms to `IApplier` and rejects oversized values."""

    factory = ValueLimitFactory()

    def make(self, following):
        return self.factory.link(following, bytes=4000)

    def test_oversized_value_is_rejected_in_puts_and_nested_transactions(self) -> None:
        long, short = (PutRequest(key=b"k", value=bytes(length)) for length in (4001, 4000))
        nested = TxnRequest(
            failure=[RequestOp(request_txn=TxnRequest(success=[RequestOp(request_put=long)]))]
        )
        results, seen = self.put_through(
            [Request("put", long), Request("txn", nested), Request("put", short)]
        )
        self.assertEqual([True, True, False], [isinstance(result, tuple) for result in results])
        self.assertEqual(1, len(seen))
        self.assertEqual(["put", "txn"], [one.kind for one in requests_of_all_kinds()[-2:]])
