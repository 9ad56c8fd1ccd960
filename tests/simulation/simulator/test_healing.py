"""No simulated fault outlasts the healing, because the checks that follow it assume a healthy cluster."""

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.scenario import ClusterScenario
from tests.tiers import quick
from twistedetcd.pb.rpc_pb2 import AlarmRequest, PutRequest, PutResponse
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.nemesis import Nemesis, exceed_quota
from twistedetcd.testing.simulation.operator import MembershipOperator
from twistedetcd.testing.simulation.run import Simulation


@quick
class HealingTests(ClusterScenario):
    def setUp(self) -> None:
        super().setUp()
        self.operator = MembershipOperator(self.caller, self.cluster)

    def reconcile(self) -> None:
        self.operator.start_membership_reconciliation()
        self.assertTrue(self.cluster.wait_until(lambda: not self.operator.is_changing_membership, 60.0))

    def test_overlapping_faults_restore_the_original_quota(self) -> None:
        nemesis = Nemesis(self.cluster, (), NetworkConditions(), self.operator)
        for end_fault in [exceed_quota(nemesis), exceed_quota(nemesis)]:
            end_fault()
        self.put(b"a")

    def test_operator_disarms_an_alarm_although_its_first_attempt_fails(self) -> None:
        self.request_and_wait(
            AlarmRequest(action=AlarmRequest.ACTIVATE, alarm="NOSPACE", memberID=self.machine.member_id)
        )
        self.assertNotIsInstance(self.request_and_wait(PutRequest(key=b"a")), PutResponse)
        ask = self.caller.ask

        def kill_before_first_disarm(machine, request, *timeout):
            if getattr(request, "action", None) == AlarmRequest.DEACTIVATE and machine.start_count == 1:
                machine.kill()
            return ask(machine, request, *timeout)

        self.patch(self.caller, "ask", kill_before_first_disarm)
        self.reconcile()
        self.wait_until_serving()
        self.put(b"a")


@quick
class LateFaultTests(SynchronousTestCase):
    def test_recovery_begins_only_when_no_member_is_silent(self) -> None:
        simulation, silent_seconds = Simulation(1, members=3, kinds=()), 5.0
        simulation.world.network.silence(simulation.cluster.machines[0].member_id, silent_seconds)
        simulation._inject_faults(1.0)
        self.assertEqual(silent_seconds, simulation.world.clock.seconds())
