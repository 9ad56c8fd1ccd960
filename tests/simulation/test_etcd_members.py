"""Which members count as Go etcd, in a simulated cluster where a member only claims to be one."""

from twisted.internet.defer import succeed

from tests.apply.test_etcd_hazards import delete, put, txn
from tests.simulation.members import MembersScene
from twistedetcd.pb.rpc_pb2 import TxnResponse
from twistedetcd.server.coordination.capabilities import CAPABILITIES
from twistedetcd.server.coordination.peers import Peers

HAZARD = txn(delete(b"a"), put(b"k"))


class EtcdMemberTests(MembersScene):
    def restart(self, machine):
        self.down(machine)
        self.run_for(1)
        self.up(machine)
        self.run_for(2)

    def test_swapped(self):
        """A member counts as etcd from its swap until it is swapped back, even while it is down."""
        swapped, other = self.followers
        original = Peers.answer

        def answer(peers, sender, kind, body):
            is_etcd = peers.member_id == swapped.member_id and kind == CAPABILITIES
            return succeed(b"etcd") if is_etcd else original(peers, sender, kind, body)

        patch = self.patch(Peers, "answer", answer)
        self.restart(swapped)
        self.down(swapped)
        self.run_for(2)
        for machine in (self.leader, other):
            self.assert_refused("runs Go etcd", HAZARD, machine)
        patch.restore()
        self.up(swapped)
        self.run_for(2)
        self.assertIsInstance(self.ask(HAZARD, other), TxnResponse)

    def test_never_started(self):
        """A member that never started does not count while the others have a quorum."""
        self.add()
        self.assertIsInstance(self.ask(HAZARD, self.leader), TxnResponse)


class SecondVoterTests(MembersScene):
    members = 1

    def test_needed_for_quorum(self):
        """A new voter counts until it replies if it will receive the entries proposed meanwhile."""
        added = self.add()
        self.assert_refused("may run Go etcd", HAZARD, self.machine)
        self.join(added)
        self.run_for(2)
        self.assertIsInstance(self.ask(HAZARD), TxnResponse)
