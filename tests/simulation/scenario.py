"""Base class for scripted scenarios in a simulated cluster."""

from typing import Any

from google.protobuf.message import Message
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse
from twistedetcd.testing.simulation.caller import Caller, Record
from twistedetcd.testing.simulation.calls import NetworkConditions
from twistedetcd.testing.simulation.cluster import Cluster, founding_configs
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.world import World


class ClusterScenario(SynchronousTestCase):
    """A running cluster, and a client with a reliable network."""

    members = 1
    flags: tuple[str, ...] = ("--snapshot-count=20", "--snapshot-catchup-entries=5")

    def setUp(self) -> None:
        self.world = World(1, transcript=True)
        self.cluster = Cluster(self.world, self.build_configs(), self.flags)
        for machine in self.cluster.machines:
            machine.sync_in_thread = True
        self.record = Record()
        self.caller = Caller(self.world, "c", self.world.random("c"), NetworkConditions(), self.record)
        self.cluster.start()
        self.wait_until_serving()

    def build_configs(self) -> list[Config]:
        return founding_configs(self.members, *self.flags)

    def tearDown(self) -> None:
        self.assertEqual([], self.world.problems)

    @property
    def machine(self) -> Machine:
        return self.cluster.machines[0]

    def wait_until_serving(self) -> None:
        """Wait until all members serve."""
        self.assertTrue(self.cluster.wait_until(self.cluster.recovered, 20.0), self.cluster.machines)

    def send_request(self, request: Message, machine: Machine | None = None) -> list[Any]:
        """Send a request, and return a list that will receive its outcome."""
        outcome: list[Any] = []
        self.caller.ask(machine or self.machine, request).addCallback(outcome.append)
        return outcome

    def request_and_wait(self, request: Message, machine: Machine | None = None) -> Any:
        """Send a request and return its outcome."""
        outcome = self.send_request(request, machine)
        self.cluster.wait_until(lambda: bool(outcome), 20.0)
        return outcome[0]

    def put(self, key: bytes, value: bytes = b"v") -> None:
        self.assertIsInstance(self.request_and_wait(PutRequest(key=key, value=value)), PutResponse)

    def keys(self, machine: Machine | None = None) -> list[bytes]:
        response = self.request_and_wait(RangeRequest(key=b"\0", range_end=b"\0"), machine)
        self.assertIsInstance(response, RangeResponse)
        return [item.key for item in response.kvs]
