"""The Lock service on a member without a disk."""

from random import Random
from typing import Any

from tests.api.calls import APICase, FakeStream
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from twistedetcd.protocols.grpc.server import Receiver

LOCK, UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"
EXPIRED = (Code.UNKNOWN, "mutex: session is expired")
STOPPED = (Code.UNAVAILABLE, "etcdserver: server stopped")


class QueueCase(APICase):
    """Helpers for long-running calls and their leases."""

    def setUp(self) -> None:
        super().setUp()
        self.receivers: dict[FakeStream, Receiver] = {}

    def start(self, path: str, request: Any, *headers: tuple[bytes, bytes]) -> FakeStream:
        """Make a call, and let a few turns pass."""
        call: Any = FakeStream(*headers)
        stream = self.methods[path.encode()].stream
        assert stream is not None, path
        receiver = self.receivers[call] = stream(call)
        receiver.message_received(request.SerializeToString())
        if not call.done:
            receiver.half_closed()
        self.run_turns()
        fake: FakeStream = call
        return fake

    def run_turns(self) -> None:
        for _ in range(5):
            self.running.end_turn()

    def response_of(self, call: FakeStream, response: Any) -> Any:
        """Return the only response of a call that succeeded."""
        self.assertIsNone(call.status)
        self.assertTrue(call.finished)
        [message] = call.messages()
        return response.FromString(message)

    def call_and_wait(self, path: str, request: Any, response: Any) -> Any:
        return self.response_of(self.start(path, request), response)

    def cancel_call(self, call: FakeStream) -> None:
        """The client cancels."""
        call.done = True
        self.receivers[call].cancelled()
        self.run_turns()

    def propose(self, kind: str, request: Any) -> None:
        self.running.propose(kind, request)
        self.run_turns()

    def grant(self, *ids: int) -> None:
        for lease_id in ids:
            self.propose(kinds.LEASE_GRANT, LeaseGrantRequest(ID=lease_id, TTL=60))

    def revoke(self, lease_id: int) -> None:
        self.propose(kinds.LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))

    def delete(self, key: bytes) -> None:
        self.propose(kinds.DELETE_RANGE, DeleteRangeRequest(key=key))

    def keys(self) -> list[bytes]:
        records, _ = self.running.store.range(b"\0", b"")
        return [KeyValue.FromString(record).key for record in records]


class LockCase(QueueCase):
    """Locks."""

    def lock(self, lease_id: int, name: bytes = b"n") -> FakeStream:
        return self.start(LOCK, LockRequest(name=name, lease=lease_id))

    def unlock(self, key: bytes) -> None:
        self.call_and_wait(UNLOCK, UnlockRequest(key=key), UnlockResponse)


class LockTests(LockCase):
    def test_first_caller_gets_the_lock_with_a_key_of_name_and_hex_lease(self) -> None:
        self.grant(0x7F, -1)
        response = self.response_of(self.lock(0x7F), LockResponse)
        self.assertEqual((b"n/7f", 2), (response.key, response.header.revision))
        self.assertEqual((8, 7), (response.header.cluster_id, response.header.member_id))
        [record], _ = self.running.store.range(b"n/7f", None)
        item = KeyValue.FromString(record)
        self.assertEqual((b"", 0x7F), (item.value, item.lease))
        self.assertEqual(b"other/-1", self.response_of(self.lock(-1, b"other"), LockResponse).key)
        self.assertEqual(b"/-1", self.response_of(self.lock(-1, b""), LockResponse).key)

    def test_lock_holder_locking_again_succeeds_and_writes_its_key(self) -> None:
        self.grant(1)
        self.lock(1)
        self.put(b"k")
        response = self.response_of(self.lock(1), LockResponse)
        self.assertEqual((b"n/1", 4), (response.key, response.header.revision))

    def test_waiters_acquire_the_lock_one_at_a_time_in_arrival_order(self) -> None:
        self.grant(1, 2, 3, 4)
        self.lock(1)
        calls = [self.lock(lease_id) for lease_id in (4, 2, 3)]
        self.assertEqual([False] * 3, [call.finished for call in calls])
        self.unlock(b"n/1")
        self.assertEqual([True, False, False], [call.finished for call in calls])
        response = self.response_of(calls[0], LockResponse)
        self.assertEqual((b"n/4", 6), (response.key, response.header.revision))
        self.unlock(b"n/4")
        self.assertEqual([True, True, False], [call.finished for call in calls])

    def test_unlock_accepts_a_missing_key_but_rejects_an_empty_one(self) -> None:
        response = self.call_and_wait(UNLOCK, UnlockRequest(key=b"missing"), UnlockResponse)
        self.assertEqual(1, response.header.revision)
        refused = self.start(UNLOCK, UnlockRequest())
        self.assertEqual((Code.UNKNOWN, "etcdserver: key is not provided"), refused.status)

    @extended
    def test_lock_without_a_lease_expires_after_60_seconds(self) -> None:
        key = self.response_of(self.lock(0), LockResponse).key
        lease_id = int(key.removeprefix(b"n/"), 16)
        self.assertEqual((60, 60), self.member.leases.time_to_live(lease_id))
        self.running.pump(60.6)
        self.assertEqual([], self.keys())

    def test_lock_with_an_unknown_lease_fails_with_code_unknown(self) -> None:
        """etcd's Lock service also keeps the message but loses the code."""
        self.assertEqual((Code.UNKNOWN, "etcdserver: requested lease not found"), self.lock(5).status)

    def test_waiter_whose_lease_was_revoked_fails_with_session_expired(self) -> None:
        self.grant(1, 2, 3)
        self.lock(1)
        waiting, successor = self.lock(2), self.lock(3)
        self.revoke(2)
        self.assertFalse(waiting.done)
        self.unlock(b"n/1")
        self.assertEqual(EXPIRED, waiting.status)
        self.assertTrue(successor.finished)

    def test_recreated_waiter_key_goes_to_the_back_of_the_queue(self) -> None:
        self.grant(1, 2, 3)
        self.lock(1)
        waiting, successor = self.lock(2), self.lock(3)
        self.delete(b"n/2")
        again = self.lock(2)
        self.unlock(b"n/1")
        self.assertEqual((EXPIRED, True, False), (waiting.status, successor.finished, again.done))

    def test_locks_whose_names_share_a_prefix_are_independent(self) -> None:
        self.grant(1, 2)
        self.assertTrue(self.lock(1, b"a").finished)
        self.assertTrue(self.lock(2, b"ab").finished)
        second, third = self.lock(1, b"ab"), self.lock(2, b"a")
        self.unlock(b"ab/2")
        self.assertEqual((True, False), (second.finished, third.done))
        self.unlock(b"a/1")
        self.assertTrue(third.finished)

    def test_compaction_does_not_affect_a_lock_waiter(self) -> None:
        self.grant(1, 2)
        self.lock(1)
        waiting = self.lock(2)
        self.put(b"k")
        self.propose(kinds.COMPACTION, CompactionRequest(revision=self.running.store.revision))
        self.running.pump(0.2)
        self.assertFalse(waiting.done)
        self.unlock(b"n/1")
        self.assertTrue(waiting.finished)


class CancelTests(LockCase):
    """Cancelled calls and member shutdown."""

    def test_cancelled_lock_waiter_leaves_the_queue_and_drops_its_watch(self) -> None:
        self.grant(1, 2, 3)
        self.lock(1)
        waiting, successor = self.lock(2), self.lock(3)
        self.cancel_call(waiting)
        self.assertEqual([b"n/1", b"n/3"], self.keys())
        self.assertEqual(1, self.running.watches.count)
        self.unlock(b"n/1")
        self.assertTrue(successor.finished)
        self.assertEqual(0, self.running.watches.count)
        self.assertEqual(0, self.member.streams.count("lasting"))

    def test_lock_waiter_fails_when_the_member_stops(self) -> None:
        self.grant(1, 2)
        self.lock(1)
        waiting = self.lock(2)
        self.member.stop()
        self.assertEqual(STOPPED, waiting.status)

    @extended
    def test_oldest_remaining_waiter_always_holds_the_lock(self) -> None:
        random = Random(66)
        self.grant(*range(1, 51))
        waiting = {lease_id: self.lock(lease_id) for lease_id in range(1, 51)}
        while waiting:
            holder = min(waiting)
            self.assertEqual([holder], [each for each, call in waiting.items() if call.finished])
            gone = random.choice([holder, *waiting])
            call = waiting.pop(gone)
            match random.randrange(3):
                case 0:
                    self.revoke(gone)
                case 1 if not call.finished:
                    self.cancel_call(call)
                case _:
                    self.unlock(b"n/%x" % gone)
        self.assertEqual([], self.keys())


class MalformedCallTests(QueueCase):
    """Malformed long-running calls."""

    def stream(self, *headers: tuple[bytes, bytes]) -> tuple[FakeStream, Receiver]:
        call: Any = FakeStream(*headers)
        return call, self.methods[LOCK.encode()].stream(call)  # type: ignore[misc]

    def test_unparsable_lock_request_fails_with_grpc_go_internal_error(self) -> None:
        call, receiver = self.stream()
        receiver.message_received(b"\xff")
        assert call.status is not None
        self.assertEqual(Code.INTERNAL, call.status[0])
        self.assertRegex(call.status[1], "^grpc: error unmarshalling request: .")

    def test_lock_call_without_a_request_fails_with_eof(self) -> None:
        call, receiver = self.stream()
        receiver.half_closed()
        self.assertEqual((Code.INTERNAL, "EOF"), call.status)

    def test_second_request_message_fails_the_lock_call(self) -> None:
        self.grant(1, 2)
        call, receiver = self.stream()
        for lease_id in (1, 2):
            receiver.message_received(LockRequest(name=b"n", lease=lease_id).SerializeToString())
        assert call.status is not None
        self.assertEqual(Code.INTERNAL, call.status[0])
        self.run_turns()
        self.assertNotIn(b"n/2", self.keys())

    def test_lock_call_with_an_invalid_client_version_is_rejected(self) -> None:
        call, _ = self.stream((b"client-api-version", b"\xff"))
        self.assertEqual((Code.INVALID_ARGUMENT, "etcdserver: invalid client api version"), call.status)

    def test_unexpected_exception_in_lock_is_logged_and_hidden_from_the_client(self) -> None:
        self.patch(self.member.intake, "propose", lambda *arguments: 1 / 0)
        call = self.start(LOCK, LockRequest(name=b"n"))
        self.assertEqual((Code.INTERNAL, "internal error"), call.status)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
