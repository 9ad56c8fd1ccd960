"""The Election service on a member without a disk."""

from typing import Any

from tests.api.calls import FakeStream
from tests.api.rpc.test_lock import QueueCase
from twistedetcd.api.rpc import observe
from twistedetcd.apply import request as kinds
from twistedetcd.errors import Code
from twistedetcd.mvcc import watch
from twistedetcd.pb.rpc_pb2 import CompactionRequest
from twistedetcd.pb.v3election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)

ELECTION = "/v3electionpb.Election/"
NOT_LEADER = (Code.UNKNOWN, "election: not leader")
NO_LEADER = (Code.UNKNOWN, "election: no leader")
MISSING_LEADER_FIELD = (Code.UNKNOWN, '"leader" field must be provided')


class ElectionCase(QueueCase):
    """Elections."""

    def campaign(self, lease_id: int, value: bytes = b"v") -> FakeStream:
        return self.start(f"{ELECTION}Campaign", CampaignRequest(name=b"n", lease=lease_id, value=value))

    def elected(self, call: FakeStream) -> LeaderKey:
        response: CampaignResponse = self.response_of(call, CampaignResponse)
        return response.leader

    def proclaim(self, leader: LeaderKey, value: bytes) -> FakeStream:
        return self.start(f"{ELECTION}Proclaim", ProclaimRequest(leader=leader, value=value))

    def resign(self, leader: LeaderKey) -> ResignResponse:
        response: ResignResponse = self.call_and_wait(
            f"{ELECTION}Resign", ResignRequest(leader=leader), ResignResponse
        )
        return response

    def leader(self) -> FakeStream:
        return self.start(f"{ELECTION}Leader", LeaderRequest(name=b"n"))

    def leader_key_and_value(self) -> tuple[bytes, bytes]:
        response = self.response_of(self.leader(), LeaderResponse)
        return response.kv.key, response.kv.value


class CampaignTests(ElectionCase):
    def test_first_candidate_is_elected_at_once_and_gets_its_leader_key(self) -> None:
        self.grant(0xA1)
        response = self.response_of(self.campaign(0xA1), CampaignResponse)
        self.assertEqual(LeaderKey(name=b"n", key=b"n/a1", rev=2, lease=0xA1), response.leader)
        self.assertEqual(2, response.header.revision)
        self.assertEqual((b"n/a1", b"v"), self.leader_key_and_value())

    def test_next_candidate_is_elected_when_the_leader_resigns_or_loses_its_lease(self) -> None:
        """The response header has the revision at which the candidate joined."""
        self.grant(1, 2, 3)
        first = self.elected(self.campaign(1, b"one"))
        second, third = self.campaign(2, b"two"), self.campaign(3, b"three")
        self.assertEqual((False, False), (second.done, third.done))
        self.resign(first)
        response = self.response_of(second, CampaignResponse)
        self.assertEqual((3, 3), (response.leader.rev, response.header.revision))
        self.assertEqual((b"n/2", b"two"), self.leader_key_and_value())
        self.revoke(2)
        self.assertTrue(third.finished)

    def test_repeated_campaign_keeps_its_revision_and_proclaims_a_changed_value(self) -> None:
        self.grant(1)
        self.elected(self.campaign(1, b"one"))
        self.assertEqual(2, self.elected(self.campaign(1, b"one")).rev)
        self.assertEqual(((b"n/1", b"one"), 3), (self.leader_key_and_value(), self.running.store.revision))
        self.assertEqual(2, self.elected(self.campaign(1, b"uno")).rev)
        self.assertEqual(((b"n/1", b"uno"), 5), (self.leader_key_and_value(), self.running.store.revision))

    def test_campaign_without_a_lease_is_granted_a_60_second_lease(self) -> None:
        leader = self.elected(self.campaign(0))
        self.assertEqual((60, 60), self.member.leases.time_to_live(leader.lease))

    def test_campaign_with_an_unknown_lease_fails_with_code_unknown(self) -> None:
        self.assertEqual((Code.UNKNOWN, "etcdserver: requested lease not found"), self.campaign(5).status)

    def test_cancelled_campaign_leaves_the_queue(self) -> None:
        self.grant(1, 2)
        self.campaign(1)
        self.cancel_call(self.campaign(2))
        self.assertEqual([b"n/1"], self.keys())
        self.assertEqual(0, self.running.watches.count)

    def test_candidate_whose_lease_was_revoked_is_not_elected(self) -> None:
        self.grant(1, 2)
        first = self.elected(self.campaign(1))
        waiting = self.campaign(2)
        self.revoke(2)
        self.resign(first)
        self.assertEqual((NOT_LEADER, NO_LEADER), (waiting.status, self.leader().status))


class LeaderTests(ElectionCase):
    """Proclaim, Resign and Leader."""

    def test_proclaim_changes_the_value_but_keeps_the_key_and_lease(self) -> None:
        self.grant(1)
        leader = self.elected(self.campaign(1, b"one"))
        response = self.response_of(self.proclaim(leader, b"two"), ProclaimResponse)
        self.assertEqual(3, response.header.revision)
        self.assertEqual((b"n/1", b"two"), self.leader_key_and_value())
        self.revoke(1)
        self.assertEqual([], self.keys())

    def test_proclaim_fails_after_resigning_or_without_a_leader_key(self) -> None:
        self.grant(1)
        leader = self.elected(self.campaign(1))
        self.resign(leader)
        self.assertEqual(NOT_LEADER, self.proclaim(leader, b"two").status)
        self.assertEqual(MISSING_LEADER_FIELD, self.start(f"{ELECTION}Proclaim", ProclaimRequest()).status)
        without_key = self.proclaim(LeaderKey(rev=1, lease=1), b"two")
        self.assertEqual((Code.UNKNOWN, "etcdserver: key is not provided"), without_key.status)
        self.assertEqual([], self.keys())

    def test_repeated_resign_does_not_remove_a_later_candidate(self) -> None:
        self.grant(1)
        leader = self.elected(self.campaign(1))
        self.assertEqual(3, self.resign(leader).header.revision)
        self.elected(self.campaign(1))
        self.assertEqual(4, self.resign(leader).header.revision)
        self.assertEqual([b"n/1"], self.keys())
        self.assertEqual(MISSING_LEADER_FIELD, self.start(f"{ELECTION}Resign", ResignRequest()).status)

    def test_leader_call_ignores_keys_of_similarly_named_elections(self) -> None:
        self.put(b"n0")
        self.put(b"nn/1")
        self.assertEqual(NO_LEADER, self.leader().status)


class ObserveTests(ElectionCase):
    def observe(self) -> FakeStream:
        return self.start(f"{ELECTION}Observe", LeaderRequest(name=b"n"))

    def observed(self, call: FakeStream) -> list[tuple[bytes, bytes, int]]:
        """Return the key, value and revision of each response since the previous call."""
        self.run_turns()
        responses = [LeaderResponse.FromString(message) for message in call.messages()]
        return [(each.kv.key, each.kv.value, each.header.revision) for each in responses]

    def test_observe_reports_each_leader_and_each_proclaimed_value(self) -> None:
        self.grant(1, 2, 3)
        call = self.observe()
        self.assertEqual([], self.observed(call))
        first = self.elected(self.campaign(1, b"one"))
        self.assertEqual([(b"n/1", b"one", 2)], self.observed(call))
        second = self.campaign(2, b"two")
        self.assertEqual([], self.observed(call))
        self.response_of(self.proclaim(first, b"uno"), ProclaimResponse)
        self.assertEqual([(b"n/1", b"uno", 4)], self.observed(call))
        self.resign(first)
        self.assertEqual([(b"n/2", b"two", 5)], self.observed(call))
        self.resign(self.elected(second))
        self.assertEqual([], self.observed(call))
        self.campaign(3, b"three")
        self.assertEqual([(b"n/3", b"three", 7)], self.observed(call))
        self.assertFalse(call.done)

    def test_observe_reports_only_the_leaders_values_from_merged_revisions(self) -> None:
        self.patch(watch, "EVENT_DELIVERIES_PER_SLICE", 1)
        call = self.observe()
        for key, value in ((b"other", b""), (b"n/1", b"one"), (b"n/2", b"two"), (b"n/1", b"uno")):
            self.member.store.put(key, value)
        self.member.watches.publish()
        self.assertEqual([(b"n/1", b"one", 3), (b"n/1", b"uno", 5)], self.observed(call))

    def assert_burst_reaches_observers_in_slices(self) -> None:
        observer_count, value_count = 30, 100
        self.grant(1)
        self.campaign(1)
        calls = [self.observe() for _ in range(observer_count)]
        for call in calls:
            self.observed(call)
        for _ in range(value_count):
            self.member.store.put(b"n/1", b"value")
        self.member.watches.publish()
        counts = [sum(len(call.messages()) for call in calls)]
        for _ in self.member.watches.work():
            counts.append(sum(len(call.messages()) for call in calls))
        self.assertEqual(observer_count * value_count, sum(counts))
        self.assertLess(max(counts), sum(counts) / 2)

    def test_backlog_reaches_observers_in_slices(self) -> None:
        self.assert_burst_reaches_observers_in_slices()

    def test_history_reaches_lagging_observers_in_slices(self) -> None:
        self.patch(watch, "UNPUBLISHED_REVISIONS_MAX", 1)
        self.assert_burst_reaches_observers_in_slices()

    def test_observe_response_has_a_complete_header(self) -> None:
        self.grant(1)
        self.campaign(1)
        [message] = self.observe().messages()
        header = LeaderResponse.FromString(message).header
        self.assertEqual((8, 7, 2), (header.cluster_id, header.member_id, header.revision))
        self.assertEqual(self.member.applied_term, header.raft_term)

    def test_observe_reports_changes_within_one_reactor_turn_in_order(self) -> None:
        self.grant(1)
        call = self.observe()
        stream: Any = self.methods[f"{ELECTION}Campaign".encode()].stream
        stream(FakeStream()).message_received(
            CampaignRequest(name=b"n", lease=1, value=b"a").SerializeToString()
        )
        for value in (b"b", b"c"):
            stream = self.methods[f"{ELECTION}Campaign".encode()].stream
            stream(FakeStream()).message_received(
                CampaignRequest(name=b"n", lease=1, value=value).SerializeToString()
            )
        # Each repeated campaign writes the key when it joins, and then sets its value.
        self.assertEqual([b"a", b"a", b"a", b"b", b"c"], [value for _, value, _ in self.observed(call)])

    def test_stalled_observer_resumes_with_the_latest_value_after_compaction(self) -> None:
        self.patch(observe, "UNREAD_LEADER_BYTES_MAX", 0)
        self.grant(1)
        leader = self.elected(self.campaign(1, b"0"))
        call = self.observe()
        call.window = 0
        for value in (b"1", b"2", b"3"):
            self.response_of(self.proclaim(leader, value), ProclaimResponse)
        self.propose(kinds.COMPACTION, CompactionRequest(revision=self.running.store.revision))
        self.running.pump(0.2)
        call.open()
        self.receivers[call].writable()
        self.running.pump(0.2)
        values = [value for _, value, _ in self.observed(call)]
        self.assertEqual((b"0", b"3"), (values[0], values[-1]))

    def test_slow_observer_misses_no_proclaimed_value(self) -> None:
        self.patch(observe, "UNREAD_LEADER_BYTES_MAX", 0)
        self.grant(1)
        leader = self.elected(self.campaign(1, b"0"))
        call = self.observe()
        call.window = 0
        for value in (b"1", b"2", b"3"):
            self.response_of(self.proclaim(leader, value), ProclaimResponse)
        call.open()
        self.receivers[call].writable()
        self.running.pump(0.2)
        self.assertEqual([b"0", b"1", b"2", b"3"], [value for _, value, _ in self.observed(call)])

    def test_cancelled_observe_leaves_no_watch_or_stream(self) -> None:
        self.cancel_call(self.observe())
        self.grant(1)
        self.campaign(1)
        self.cancel_call(self.observe())
        self.assertEqual(0, self.running.watches.count)
        self.assertEqual(0, self.member.streams.count("lasting"))

    def test_observe_fails_when_the_member_stops(self) -> None:
        call = self.observe()
        self.member.stop()
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: server stopped"), call.status)
