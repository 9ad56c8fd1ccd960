"""The leader decides on a removal from the connections that it has now, and not from its last poll."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.server.auto.admission import INACTIVE_SECONDS_MIN, Admission
from twistedetcd.server.auto.messages import Action, ChangeRequest, Outcome, Status

MEMBERS = [Member(number, (f"http://m{number}:2380",)) for number in (1, 2, 3)]
LEADER, FOLLOWER, ABSENT = MEMBERS


class RemovalTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.active_since_by_id = {FOLLOWER.id: 0.0}
        self.membership = AsyncMock()
        leader = Mock(
            clock=self.clock,
            cluster=MemberRegistry(MEMBERS),
            peers=Mock(member_id=LEADER.id, active_since=self.active_since_by_id.get),
            membership=self.membership,
            changing_membership=nullcontext,
        )
        requester = Mock(status=AsyncMock(return_value=Status()))
        self.admission = Admission(leader, Mock(), requester, learners_max=1, local_status=Status)
        self.admission.observe_peers()
        self.clock.advance(INACTIVE_SECONDS_MIN)

    def request_removal(self):
        request = ChangeRequest(Action.REMOVE, peer_urls=ABSENT.peer_urls, old_id=ABSENT.id)
        return self.successResultOf(self.admission.handle(request))

    def test_member_that_has_stayed_inactive_is_removed(self):
        self.assertEqual(Outcome.REMOVED, self.request_removal().outcome)
        self.membership.remove.assert_awaited_once_with(ABSENT.id, is_automatic=True)

    def test_member_that_has_returned_since_the_last_poll_is_not_removed(self):
        self.active_since_by_id[ABSENT.id] = self.clock.seconds()
        self.assertIn("is still running", self.request_removal().reason)
        self.membership.remove.assert_not_called()
