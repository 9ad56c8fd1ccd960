"""What keeps the rows of distant members valid."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.harness.processes import BenchError
from benchmarks.workloads.distance import (
    GET,
    OVERHEAD_MS_MAX,
    PUT,
    RENEWAL,
    Case,
    DistantCluster,
    corrected_delay_ms,
)
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveResponse

TERM = 2


def cluster(leader_term=TERM, added_revisions=1):
    """Return a cluster whose members report this after a turn. A turn of no duration has one request."""
    leader, follower = mock.Mock(), mock.Mock()
    leader.leader_term.return_value = leader_term
    for member in (leader, follower):
        member.revision.side_effect = [1, 1 + added_revisions]
    return DistantCluster("name", mock.Mock(), leader, follower, TERM)


@if_long
class DistanceTests(SynchronousTestCase):
    def test_request_goes_only_to_the_member_that_its_row_names(self):
        for through_leader, role in ((True, "leader"), (False, "follower")):
            case, members = Case(PUT, through_leader), cluster()
            members.latency_ms(case, seconds=0)
            called = [name for name in ("leader", "follower") if getattr(members, name).client.call.called]
            self.assertEqual(([role], f"distance-2-{role}-put"), (called, case.row(2).name))

    def test_turn_is_invalid_if_the_leader_was_deposed_or_elected_again(self):
        for term in (None, TERM + 1):
            error = self.assertRaises(BenchError, cluster(leader_term=term).latency_ms, Case(PUT, True), 0)
            self.assertEqual("the leader changed", str(error))

    def test_turn_is_invalid_unless_each_put_and_no_get_adds_a_revision(self):
        for request, added in ((PUT, 0), (PUT, 2), (GET, 1)):
            self.assertRaises(BenchError, cluster(added_revisions=added).latency_ms, Case(request, True), 0)

    def test_turn_is_invalid_if_a_renewal_finds_no_lease(self):
        members = cluster(added_revisions=0)
        members.leader.client.call.return_value = LeaseKeepAliveResponse(TTL=0).SerializeToString()
        error = self.assertRaises(BenchError, members.latency_ms, Case(RENEWAL, True), 0)
        self.assertEqual("the lease was not renewed", str(error))

    def test_delay_is_shortened_by_the_cost_of_forwarding_but_not_by_a_passing_load(self):
        self.assertEqual(1.75, corrected_delay_ms(wanted_ms=2, measured_ms=2.25))
        self.assertEqual(2 - OVERHEAD_MS_MAX, corrected_delay_ms(wanted_ms=2, measured_ms=9))
