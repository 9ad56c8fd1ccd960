"""The retry policy, whose rules follow from where etcd's server returns each error."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.client.retry import (
    RetryAction,
    UnansweredError,
    UnsentError,
    choose_retry_action,
    is_read_only_rpc,
)
from twistedetcd.errors import Code, EtcdError
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, RangeRequest, RequestOp, TxnRequest

PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"
LOCK, PROMOTE = "/v3lockpb.Lock/Lock", "/etcdserverpb.Cluster/MemberPromote"
LEASE_GRANT = "/etcdserverpb.Lease/LeaseGrant"
FAIL, REPEAT, ELSEWHERE, LOG_IN = RetryAction
UNKNOWN, UNAVAILABLE = Code.UNKNOWN, Code.UNAVAILABLE

SERVER_ERRORS: tuple[tuple[Code, str, RetryAction, RetryAction], ...] = (
    # The status code, the message, and the actions for a write and for a read.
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
    # A retry would be rejected too.
    (Code.INVALID_ARGUMENT, "etcdserver: key is not provided", FAIL, FAIL),
    (Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted", FAIL, FAIL),
    (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded", FAIL, FAIL),
    (Code.PERMISSION_DENIED, "etcdserver: permission denied", FAIL, FAIL),
    (UNKNOWN, "words that nobody has heard", FAIL, FAIL),
)


class RetryActionTests(SynchronousTestCase):
    """The action after a failed RPC."""

    def test_error_message_determines_whether_a_write_is_retried(self) -> None:
        """The status code does not show whether the request may have been executed."""
        for code, text, write, read in SERVER_ERRORS:
            error = EtcdError.told(code, text)
            self.assertIs(write, choose_retry_action(error, PUT, False, True), text)
            self.assertIs(read, choose_retry_action(error, RANGE, True, True), text)

    def test_unsent_write_is_retried_but_an_unanswered_one_is_not(self) -> None:
        for is_read_only in (False, True):
            self.assertIs(REPEAT, choose_retry_action(UnsentError("x"), PUT, is_read_only, False))
        self.assertIs(FAIL, choose_retry_action(UnansweredError("x"), PUT, False, False))
        self.assertIs(REPEAT, choose_retry_action(UnansweredError("x"), RANGE, True, False))

    def test_lock_campaign_and_promote_rpcs_are_retried_only_if_never_sent(self) -> None:
        """Its first step may have been executed before the second was rejected."""
        for path in (LOCK, PROMOTE, "/v3electionpb.Election/Campaign"):
            for code, text, *_ in SERVER_ERRORS:
                self.assertIs(
                    FAIL, choose_retry_action(EtcdError.told(code, text), path, False, True), (path, text)
                )
            self.assertIs(REPEAT, choose_retry_action(UnsentError("x"), path, False, True))

    def test_client_without_a_password_retries_no_auth_error_but_old_auth_revision(self) -> None:
        for text, action in (
            ("etcdserver: revision of auth store is old", REPEAT),
            ("etcdserver: invalid auth token", FAIL),
            ("etcdserver: user name is empty", FAIL),
        ):
            self.assertIs(action, choose_retry_action(EtcdError.told(UNKNOWN, text), PUT, False, False), text)


class ReadOnlyTests(SynchronousTestCase):
    """Which RPCs are read-only."""

    def test_method_of_an_application_is_not_taken_for_a_read(self) -> None:
        self.assertFalse(is_read_only_rpc("/mine.Mine/Visit", None))

    def test_txn_is_read_only_if_all_nested_operations_are_reads(self) -> None:
        read = RequestOp(request_range=RangeRequest(key=b"a"))
        put = RequestOp(request_put={"key": b"a"})
        for txn, is_read_only in (
            (TxnRequest(), True),
            (TxnRequest(success=[read], failure=[read]), True),
            (TxnRequest(success=[read], failure=[put]), False),
            (TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=[read]))]), True),
            (TxnRequest(success=[RequestOp(request_txn=TxnRequest(failure=[put]))]), False),
        ):
            self.assertIs(is_read_only, is_read_only_rpc(TXN, txn), txn)
        self.assertTrue(is_read_only_rpc(RANGE, None))
        self.assertTrue(is_read_only_rpc(LEASE_GRANT, LeaseGrantRequest(TTL=5)))
        self.assertFalse(is_read_only_rpc(LEASE_GRANT, LeaseGrantRequest(TTL=5, ID=7)))
        self.assertFalse(is_read_only_rpc(PUT, None))
