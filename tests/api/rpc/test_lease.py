"""The Lease service on a member without a disk."""

from collections.abc import Sequence
from typing import Any

from tests.api.calls import APICase, FakeStream
from tests.tiers import extended
from twistedetcd.api.rpc import keepalive
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseLeasesResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from twistedetcd.util.work import SLICE_KEYS

LEASE = "/etcdserverpb.Lease/Lease"


class LeaseCase(APICase):
    """Calls of the service."""

    def grant(self, lease_id: int = 0, ttl: int = 60) -> LeaseGrantResponse:
        return self.call(f"{LEASE}Grant", LeaseGrantRequest(ID=lease_id, TTL=ttl), LeaseGrantResponse)

    def revoke(self, lease_id: int) -> LeaseRevokeResponse:
        return self.call(f"{LEASE}Revoke", LeaseRevokeRequest(ID=lease_id), LeaseRevokeResponse)

    def time_to_live(self, lease_id: int, keys: bool = False) -> LeaseTimeToLiveResponse:
        request = LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return self.call(f"{LEASE}TimeToLive", request, LeaseTimeToLiveResponse)

    def leases(self) -> list[int]:
        response = self.call(f"{LEASE}Leases", LeaseLeasesRequest(), LeaseLeasesResponse)
        return [each.ID for each in response.leases]

    def attach(self, keys: Sequence[bytes], lease_id: int) -> None:
        for start in range(0, len(keys), 100):
            batch = keys[start : start + 100]
            puts = [RequestOp(request_put=PutRequest(key=key, lease=lease_id)) for key in batch]
            self.running.propose("txn", TxnRequest(success=puts))
        self.running.end_turn()


class UnaryLeaseTests(LeaseCase):
    def test_grant_uses_the_requested_id_or_picks_a_unique_positive_one(self) -> None:
        """A TTL below the minimum is raised."""
        response = self.grant(7, 1)
        self.assertEqual((7, 2, ""), (response.ID, response.TTL, response.error))
        chosen = [self.grant().ID for _ in range(10)]
        self.assertEqual(10, len(set(chosen)))
        self.assertTrue(all(0 < each < 2**63 for each in chosen))
        header = response.header
        self.assertEqual((8, 7, 1), (header.cluster_id, header.member_id, header.revision))

    def test_server_chosen_lease_id_is_written_to_the_raft_log(self) -> None:
        chosen = self.grant().ID
        entry = self.running.wal.entries[-1]
        self.assertIn(LeaseGrantRequest(ID=chosen, TTL=60).SerializeToString(), entry.data)

    def test_invalid_grant_and_revoke_fail_with_etcd_codes_and_messages(self) -> None:
        self.grant(7)
        self.assertEqual(
            [
                (Code.FAILED_PRECONDITION, "etcdserver: lease already exists"),
                (Code.OUT_OF_RANGE, "etcdserver: too large lease TTL"),
                (Code.NOT_FOUND, "etcdserver: requested lease not found"),
                (Code.NOT_FOUND, "etcdserver: requested lease not found"),
            ],
            [
                self.refused(f"{LEASE}Grant", LeaseGrantRequest(ID=7, TTL=60)),
                self.refused(f"{LEASE}Grant", LeaseGrantRequest(TTL=9_000_000_001)),
                self.refused(f"{LEASE}Revoke", LeaseRevokeRequest(ID=8)),
                self.refused(f"{LEASE}Revoke", LeaseRevokeRequest()),
            ],
        )

    def test_time_to_live_rounds_down_and_is_minus_one_for_unknown_leases(self) -> None:
        self.grant(7)
        self.running.pump(0.5)
        response = self.time_to_live(7)
        self.assertEqual((7, 59, 60, []), (response.ID, response.TTL, response.grantedTTL, response.keys))
        missing = self.time_to_live(8, keys=True)
        self.assertEqual((8, -1, 0, []), (missing.ID, missing.TTL, missing.grantedTTL, missing.keys))
        self.assertEqual(1, missing.header.revision)

    def test_time_to_live_returns_all_attached_keys_only_on_request(self) -> None:
        self.grant(7)
        self.assertEqual([], self.time_to_live(7, keys=True).keys)
        keys = [b"k%05d" % number for number in range(2 * SLICE_KEYS + 1)]
        self.attach(keys, 7)
        self.assertEqual([], self.time_to_live(7).keys)
        call = self.begin(f"{LEASE}TimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
        self.assertIsNone(call.replied)
        self.running.pump(0.1)
        assert call.replied is not None
        self.assertEqual(keys, LeaseTimeToLiveResponse.FromString(call.replied).keys)

    def test_leases_are_listed_in_order_of_expiry(self) -> None:
        for lease_id, ttl in ((7, 30), (-1, 10), (9, 20)):
            self.grant(lease_id, ttl)
        self.assertEqual([-1, 9, 7], self.leases())
        self.revoke(9)
        self.assertEqual([-1, 7], self.leases())

    def test_lease_list_longer_than_a_time_slice_is_complete(self) -> None:
        for lease_id in range(1, 2 * SLICE_KEYS + 2):
            self.running.propose("lease_grant", LeaseGrantRequest(ID=lease_id, TTL=60))
        self.running.end_turn()
        call = self.begin(f"{LEASE}Leases", LeaseLeasesRequest())
        self.running.pump(0.1)
        assert call.replied is not None
        listed = LeaseLeasesResponse.FromString(call.replied).leases
        self.assertEqual(set(range(1, 2 * SLICE_KEYS + 2)), {each.ID for each in listed})

    def test_time_to_live_needs_a_leader_but_listing_leases_does_not(self) -> None:
        self.grant(7)
        self.member.leases.become_follower()
        query = self.begin(f"{LEASE}TimeToLive", LeaseTimeToLiveRequest(ID=7))
        self.assertEqual([7], self.leases())
        self.running.pump(7.2)
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: no leader"), query.status)


class KeepAliveTests(LeaseCase):
    """The stream of renewals."""

    def open(self, *headers: tuple[bytes, bytes]) -> tuple[FakeStream, Any]:
        """A stream, and its receiver."""
        call: Any = FakeStream(*headers)
        stream = self.methods[f"{LEASE}KeepAlive".encode()].stream
        assert stream is not None
        receiver = stream(call)
        return call, receiver

    def renew(self, receiver: Any, *ids: int) -> None:
        for lease_id in ids:
            receiver.message_received(LeaseKeepAliveRequest(ID=lease_id).SerializeToString())

    def ids_and_ttls(self, call: FakeStream) -> list[tuple[int, int]]:
        """Return the lease ID and TTL of each response since the previous call."""
        responses = [LeaseKeepAliveResponse.FromString(message) for message in call.messages()]
        return [(response.ID, response.TTL) for response in responses]

    def test_keepalive_responds_in_order_with_ttl_zero_for_unknown_leases(self) -> None:
        self.grant(7)
        self.grant(-1, 30)
        call, receiver = self.open()
        self.renew(receiver, 7, 8, -1, 7, 0)
        self.assertEqual([(7, 60), (8, 0), (-1, 30), (7, 60), (0, 0)], self.ids_and_ttls(call))
        self.renew(receiver, 7)
        self.assertEqual([(7, 60)], self.ids_and_ttls(call))
        self.assertIsNone(call.status)

    def test_keepalive_response_header_has_the_current_revision(self) -> None:
        self.grant(7)
        self.put(b"k")
        call, receiver = self.open()
        self.renew(receiver, 7)
        [message] = call.messages()
        header = LeaseKeepAliveResponse.FromString(message).header
        self.assertEqual((8, 7, 2), (header.cluster_id, header.member_id, header.revision))
        self.assertEqual(self.member.applied_term, header.raft_term)

    def test_keepalive_keeps_a_lease_alive_beyond_its_ttl(self) -> None:
        self.grant(7, 5)
        _, receiver = self.open()
        for _ in range(3):
            self.running.pump(4.0)
            self.renew(receiver, 7)
        self.assertEqual([7], self.leases())

    def test_half_closed_keepalive_stream_ends_after_its_responses(self) -> None:
        self.grant(7)
        call, receiver = self.open()
        self.renew(receiver, 7)
        receiver.half_closed()
        self.assertEqual(([(7, 60)], True), (self.ids_and_ttls(call), call.finished))
        call, receiver = self.open()
        receiver.half_closed()
        self.assertTrue(call.finished)
        self.assertEqual(0, self.member.streams.count(keepalive.STREAM_KIND))

    def test_renewals_behind_a_blocked_renewal_wait_and_keep_their_order(self) -> None:
        self.grant(7, 5)
        self.grant(8)
        self.running.pump(4.99)
        self.running.wal.holding = True
        self.running.pump(0.1)
        call, receiver = self.open()
        self.renew(receiver, 7, *[8] * 1000)
        receiver.half_closed()
        self.assertEqual([], call.messages())
        self.running.wal.holding = False
        self.running.pump(0.5)
        self.running.wal.release_all()
        self.running.pump(0.5)
        self.assertEqual([(7, 0), *[(8, 60)] * 1000], self.ids_and_ttls(call))
        self.assertTrue(call.finished)

    def test_responses_keep_the_request_order_when_renewals_finish_out_of_order(self) -> None:
        self.patch(keepalive, "RENEWALS_IN_FLIGHT_MAX", 3)
        in_flight: list[Any] = []
        self.member.leases.become_follower()
        self.patch(self.member.leases, "renew", lambda lease_id, renewal: in_flight.append(renewal))
        call, receiver = self.open()
        self.renew(receiver, 1, 2, 3, 4, 5)
        self.assertEqual(3, len(in_flight))
        in_flight[1].renewed(60)
        self.assertEqual([], self.ids_and_ttls(call))
        in_flight[0].renewed(60)
        self.assertEqual([(1, 60), (2, 60)], self.ids_and_ttls(call))
        self.assertEqual(5, len(in_flight))
        for renewal in in_flight[2:]:
            renewal.renewed(60)
        self.assertEqual([(3, 60), (4, 60), (5, 60)], self.ids_and_ttls(call))

    @extended
    def test_burst_of_renewals_pauses_the_keepalive_stream_instead_of_ending_it(self) -> None:
        self.grant(7, 5)
        self.grant(-8)
        self.running.pump(4.99)
        self.running.wal.holding = True
        self.running.pump(0.6)
        call, receiver = self.open()
        self.renew(receiver, 7, *[-8] * 5000)
        self.assertEqual((None, True), (call.status, call.paused))
        self.running.wal.holding = False
        self.running.wal.release_all()
        self.running.pump(0.5)
        self.assertEqual([(7, 0), *[(-8, 60)] * 5000], self.ids_and_ttls(call))
        self.assertEqual((None, False), (call.status, call.paused))

    def test_unread_responses_pause_the_stream_until_the_client_reads(self) -> None:
        self.patch(keepalive, "UNREAD_RENEWAL_BYTES_MAX", 100)
        self.grant(7)
        call, receiver = self.open()
        call.window = 0
        self.renew(receiver, *[7] * 500)
        receiver.half_closed()
        self.assertEqual((None, True), (call.status, call.paused))
        self.assertLess(call.queue.bytes, 200)
        call.open()
        receiver.writable()
        self.assertEqual(([(7, 60)] * 500, True), (self.ids_and_ttls(call), call.finished))

    def test_unparsable_keepalive_request_ends_the_stream(self) -> None:
        call, receiver = self.open()
        receiver.message_received(b"\xff")
        assert call.status is not None
        self.assertEqual(Code.INTERNAL, call.status[0])

    def test_keepalive_fails_after_a_request_timeout_without_a_leader(self) -> None:
        self.grant(7)
        self.member.leases.become_follower()
        call, receiver = self.open()
        self.renew(receiver, 7)
        self.running.pump(6.8)
        self.assertIsNone(call.status)
        self.running.pump(0.4)
        self.assertEqual(Code.UNAVAILABLE, call.status[0])

    def test_keepalive_stream_with_an_invalid_client_version_is_rejected_on_opening(self) -> None:
        call, _ = self.open((b"client-api-version", b"\xff"))
        assert call.status is not None
        self.assertEqual(Code.INVALID_ARGUMENT, call.status[0])

    def test_keepalive_streams_end_on_cancellation_or_member_shutdown(self) -> None:
        _, cancelled = self.open()
        call, _ = self.open((b"hasleader", b"true"))
        self.assertEqual(2, self.member.streams.count(keepalive.STREAM_KIND))
        cancelled.cancelled()
        self.assertEqual(1, self.member.streams.count(keepalive.STREAM_KIND))
        self.member.stop()
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: server stopped"), call.status)
