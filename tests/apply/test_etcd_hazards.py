"""Recognition of the requests that would harm a Go etcd member."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply.etcd_hazards import puts_deleted_key
from twistedetcd.apply.txn import unpack_txn
from twistedetcd.auth.permissions import grant_may_diverge_from_etcd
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


def nested_txn(*success, failure=()):
    return {"request_txn": txn(*success, failure=failure)}


class HazardTests(SynchronousTestCase):
    def test_txn_is_unsafe_for_etcd_only_if_it_puts_a_key_after_an_open_ended_delete_of_it(self):
        for expected, request in (
            (True, txn(delete(b"k"), put(b"k"))),
            (True, txn(failure=[delete(b"\0"), delete(b"x"), put(b"k")])),
            (True, txn(nested_txn(delete(b"x"), failure=[delete(b"a")]), nested_txn(nested_txn(put(b"k"))))),
            (False, txn(put(b"k"), delete(b"a"))),
            (False, txn(delete(b"l"), delete(b"a", b"b"), put(b"k"))),
            (False, txn(nested_txn(delete(b"a"), failure=[put(b"k")]), failure=[put(b"k")])),
        ):
            self.assertEqual(expected, puts_deleted_key(unpack_txn(request)), request)

    def test_role_grant_is_ambiguous_only_with_over_twelve_permissions_and_a_shared_start_key(self):
        distinct = [Permission(key=b"%d" % number) for number in range(20)]
        same_start_key = Permission(key=b"0", range_end=b"1")
        for expected, permissions, granted in (
            (False, distinct[:11], same_start_key),
            (True, distinct[:12], same_start_key),
            (False, distinct[:19], distinct[19]),
            (True, [same_start_key, *distinct[:19]], distinct[19]),
            (False, [same_start_key, *distinct], distinct[19]),
            (True, [same_start_key, *distinct], same_start_key),
        ):
            self.assertEqual(expected, grant_may_diverge_from_etcd(permissions, granted))
