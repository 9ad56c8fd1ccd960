"""Base class for scenarios with self-managing members."""

from twisted.logger import formatEvent, globalLogPublisher

from tests.simulation.members import MembershipScenario
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.server.auto.messages import (
    decode,
    encode,
)
from twistedetcd.testing.simulation.auto.members import AutoCluster, auto_configs
from twistedetcd.testing.simulation.caller import Caller, Record
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.world import World


class AutoScenario(MembershipScenario):
    """Machines with a slow heartbeat, which makes waiting cheap.  None has started."""

    flags = ("--heartbeat-interval=400", "--election-timeout=2000")

    def setUp(self):
        self.names, self.log = {}, []

        def observer(event):
            self.log.append(formatEvent(event))

        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        self.create()

    def create(self, *flags):
        self.world = World(1, transcript=True)
        self.cluster = AutoCluster(self.world, auto_configs(self.members, *self.flags, *flags), self.flags)
        self.machines, self.counts = self.cluster.machines, self.cluster.action_counts
        self.caller = Caller(self.world, "c", self.world.random("c"), NetworkConditions(), Record())

    def start(self, *held):
        for machine in held:
            machine.is_restart_disabled = True
        self.cluster.start()

    def form(self):
        self.start()
        self.wait_for_voters(self.members)
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"kept"), self.leader), PutResponse)
        self.run_for(1)

    def wait_for_voters(self, count):
        def has_voters():
            voters = self.cluster.voters() if self.cluster.leader() else []
            return len(voters) == count and all(
                one.is_serving and not self.assembly(one).member.is_learner for one in voters
            )

        self.wait_until(has_voters, 120)

    def directory(self, machine):
        return DataDirectory(machine.config.data_dir, machine.config.wal_dir, machine.files)

    def listed(self):
        return self.assembly(self.leader).member.cluster.members

    def assert_logged(self, text):
        self.assertTrue(any(text in line for line in self.log), "\n".join(self.log[-20:]))

    def assert_replaced(self, machine, old_id):
        self.wait_until(lambda: machine.member_id != old_id, 60)
        self.wait_for_voters(self.members)
        self.assertEqual([b"kept"], self.keys(machine))
        self.assertEqual(self.members, len(self.listed()))
        self.assertEqual(1, self.counts["form_cluster"])

    def respond(self, machine, kind, request, response_type):
        responses = []
        machine.process.responder.respond(kind, encode(request)).addCallback(responses.append)
        self.wait_until(lambda: responses)
        return decode(response_type, responses[0])
