"""Recognition of the requests that would harm a Go etcd member."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply.etcd_hazards import puts_deleted_key
from twistedetcd.apply.txn import take_apart
from twistedetcd.auth.permissions import is_ambiguous_grant
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.pb.rpc_pb2 import TxnRequest


def put(key, **options):
    return {"request_put": {"key": key, **options}}


def delete(key, end=b"\0"):
    return {"request_delete_range": {"key": key, "range_end": end}}


def read(key, revision):
    return {"request_range": {"key": key, "revision": revision}}


def txn(*success, failure=()):
    return TxnRequest(success=success, failure=failure)


def inner(*success, failure=()):
    return {"request_txn": txn(*success, failure=failure)}


class HazardTests(SynchronousTestCase):
    def test_put_after_delete(self):
        """A put is a hazard only after an open-ended delete that covers it on the same path."""
        for expected, request in (
            (True, txn(delete(b"k"), put(b"k"))),
            (True, txn(failure=[delete(b"\0"), delete(b"x"), put(b"k")])),
            (True, txn(inner(delete(b"x"), failure=[delete(b"a")]), inner(inner(put(b"k"))))),
            (False, txn(put(b"k"), delete(b"a"))),
            (False, txn(delete(b"l"), delete(b"a", b"b"), put(b"k"))),
            (False, txn(inner(delete(b"a"), failure=[put(b"k")]), failure=[put(b"k")])),
        ):
            self.assertEqual(expected, puts_deleted_key(take_apart(request)), request)

    def test_grant(self):
        """A grant is a hazard only if it sorts more than twelve permissions with equal start keys."""
        distinct = [Permission(key=b"%d" % number) for number in range(20)]
        twin = Permission(key=b"0", range_end=b"1")
        for expected, permissions, granted in (
            (False, distinct[:11], twin),
            (True, distinct[:12], twin),
            (False, distinct[:19], distinct[19]),
            (True, [twin, *distinct[:19]], distinct[19]),
            (False, [twin, *distinct], distinct[19]),
            (True, [twin, *distinct], twin),
        ):
            self.assertEqual(expected, is_ambiguous_grant(permissions, granted))
