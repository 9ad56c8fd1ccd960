"""Which calls are made again: each rule with the reason in upstream's server."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.retry import READS, Next, UnansweredError, UnsentError, after, is_read
from twistedetcd.errors import Code, EtcdError
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest
from twistedetcd.pb.services import METHODS

PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
LOCK, PROMOTE = "/v3lockpb.Lock/Lock", "/etcdserverpb.Cluster/MemberPromote"
LEASE_GRANT = "/etcdserverpb.Lease/LeaseGrant"
FAIL, REPEAT, ELSEWHERE, LOG_IN = Next
UNKNOWN, UNAVAILABLE = Code.UNKNOWN, Code.UNAVAILABLE

TOLD: tuple[tuple[Code, str, Next, Next], ...] = (
    # What a member says, what follows for a write, and for a read.
    (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner", ELSEWHERE, ELSEWHERE),
    (UNAVAILABLE, "etcdserver: no leader", REPEAT, REPEAT),
    (UNKNOWN, "etcdserver: too many requests", REPEAT, REPEAT),
    (Code.UNAUTHENTICATED, "etcdserver: invalid auth token", LOG_IN, LOG_IN),
    (Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old", LOG_IN, LOG_IN),
    (Code.INVALID_ARGUMENT, "etcdserver: user name is empty", LOG_IN, LOG_IN),
    # It was proposed: it may be committed later.
    (UNAVAILABLE, "etcdserver: request timed out", FAIL, REPEAT),
    (UNAVAILABLE, "etcdserver: request timed out, possibly due to previous leader failure", FAIL, REPEAT),
    (UNAVAILABLE, "etcdserver: request timed out, possibly due to connection lost", FAIL, REPEAT),
    (UNAVAILABLE, "etcdserver: server stopped", FAIL, REPEAT),
    (UNAVAILABLE, "etcdserver: leader changed", FAIL, REPEAT),
    (UNAVAILABLE, "words that nobody has heard", FAIL, REPEAT),
    # It would be refused again.
    (Code.INVALID_ARGUMENT, "etcdserver: key is not provided", FAIL, FAIL),
    (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted", FAIL, FAIL),
    (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded", FAIL, FAIL),
    (Code.PERMISSION_DENIED, "etcdserver: permission denied", FAIL, FAIL),
    (UNKNOWN, "words that nobody has heard", FAIL, FAIL),
)


class AfterTests(SynchronousTestCase):
    """What follows a failure."""

    def test_told(self) -> None:
        """An error's message, not its code, determines whether the request may have been executed."""
        for code, text, write, read in TOLD:
            error = EtcdError.told(code, text)
            self.assertIs(write, after(error, PUT, False, True), text)
            self.assertIs(read, after(error, RANGE, True, True), text)

    def test_not_told(self) -> None:
        """What was never sent is sent; a write that has no answer is not made again."""
        for reads in (False, True):
            self.assertIs(REPEAT, after(UnsentError("x"), PUT, reads, False))
        self.assertIs(FAIL, after(UnansweredError("x"), PUT, False, False))
        self.assertIs(REPEAT, after(UnansweredError("x"), RANGE, True, False))

    def test_in_steps(self) -> None:
        """A call of several steps may have done the first one when the second is refused."""
        for path in (LOCK, PROMOTE, "/v3electionpb.Election/Campaign"):
            for code, text, *_ in TOLD:
                self.assertIs(FAIL, after(EtcdError.told(code, text), path, False, True), (path, text))
            self.assertIs(REPEAT, after(UnsentError("x"), path, False, True))

    def test_certificate(self) -> None:
        """Without a password, the only auth error that is retried is an old auth revision."""
        for text, following in (
            ("etcdserver: revision of auth store is old", REPEAT),
            ("etcdserver: invalid auth token", FAIL),
            ("etcdserver: user name is empty", FAIL),
        ):
            self.assertIs(following, after(EtcdError.told(UNKNOWN, text), PUT, False, False), text)


class ReadTests(SynchronousTestCase):
    """Which calls change nothing."""

    def test_known(self) -> None:
        """All of them exist, and none is a stream: those are not made again."""
        for path in READS:
            self.assertFalse(METHODS[path].client_streaming or METHODS[path].server_streaming, path)

    def test_transactions(self) -> None:
        """A transaction is read-only if all its operations are, at any depth and in both branches."""
        read = RequestOp(request_range=RangeRequest(key=b"a"))
        put = RequestOp(request_put={"key": b"a"})
        for txn, reads in (
            (TxnRequest(), True),
            (TxnRequest(success=[read], failure=[read]), True),
            (TxnRequest(success=[read], failure=[put]), False),
            (TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=[read]))]), True),
            (TxnRequest(success=[RequestOp(request_txn=TxnRequest(failure=[put]))]), False),
        ):
            self.assertIs(reads, is_read(TXN, txn), txn)
        self.assertTrue(is_read(RANGE, None))
        self.assertTrue(is_read(LEASE_GRANT, LeaseGrantRequest(TTL=5)))
        self.assertFalse(is_read(LEASE_GRANT, LeaseGrantRequest(TTL=5, ID=7)))
        self.assertFalse(is_read(PUT, None))
