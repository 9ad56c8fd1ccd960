"""A cluster whose members run two releases during a rolling upgrade."""

from __future__ import annotations

from typing import Any

from tests.simulation.members import MembershipScenario
from twistedetcd.apply import request as kinds
from twistedetcd.pb.rpc_pb2 import (
    NOSPACE,
    AlarmRequest,
    AlarmResponse,
    DowngradeRequest,
    DowngradeResponse,
    HashRequest,
    HashResponse,
    StatusRequest,
    StatusResponse,
)
from twistedetcd.server.compatibility.versions import VERSION_POLL_SECONDS
from twistedetcd.server.messaging.peer_rpcs import CAPABILITIES_RPC
from twistedetcd.testing.simulation.machine import Machine

ENABLE = DowngradeRequest(action=DowngradeRequest.ENABLE, version="3.5")
CANCEL = DowngradeRequest(action=DowngradeRequest.CANCEL)


class UpgradeScenario(MembershipScenario):
    """A cluster in which members can act as the first release until they restart."""

    def downgrade_to_first_release(self, machine: Machine) -> None:
        """Make a member act as the first release, which stops if it has to apply a downgrade."""
        member = self.assembly(machine).member
        del member.clustering.peers.rpc.handlers[CAPABILITIES_RPC.name]
        chain: Any = member.apply_loop._applier
        del chain._store_applier._handlers_by_kind[kinds.DOWNGRADE_INFO_SET]

    def upgrade(self, machine: Machine) -> None:
        """Start a member again, with this release."""
        machine.kill()
        self.wait_until_serving()

    def downgrades(self) -> set[tuple[bool, str]]:
        """Return the members' distinct downgrade statuses, once all have applied the last entry."""
        self.kv_hashes()
        found = set()
        for machine in self.cluster.machines:
            status = self.request_and_wait(StatusRequest(), machine)
            assert isinstance(status, StatusResponse), status
            found.add((status.downgradeInfo.enabled, status.downgradeInfo.targetVersion))
        return found

    def versions(self) -> set[str]:
        """The cluster version, as all members know it."""
        self.kv_hashes()
        return {self.assembly(machine).member.cluster.version for machine in self.cluster.machines}

    def assert_hashes_agree(self) -> None:
        """Assert that all members have the same KV hash and backend hash."""
        self.assertEqual(1, len(self.kv_hashes()))
        found = set()
        for machine in self.cluster.machines:
            response = self.request_and_wait(HashRequest(), machine)
            assert isinstance(response, HashResponse), response
            found.add(response.hash)
        self.assertEqual(1, len(found))


class MixedReleaseTests(UpgradeScenario):
    """Requests that an old member cannot apply are not proposed."""

    def test_downgrade_is_refused_until_every_member_is_upgraded(self) -> None:
        for old in (self.leader, self.followers[0]):
            self.downgrade_to_first_release(old)
            for machine in self.cluster.machines:
                if machine is not old:
                    self.assert_refused(f"member {old.name} runs an earlier release", ENABLE, machine)
            self.write_keys(3)
            self.upgrade(old)
        self.assertIsInstance(self.request_and_wait(ENABLE, self.followers[0]), DowngradeResponse)
        self.assertEqual({(True, "3.5.0")}, self.downgrades())

    def test_learner_of_an_earlier_release_blocks_a_downgrade(self) -> None:
        learner = self.join(self.add(learner=True))
        self.downgrade_to_first_release(learner)
        self.assert_refused(f"member {learner.name} runs an earlier release", ENABLE)
        self.write_keys(3)
        self.upgrade(learner)
        self.assertIsInstance(self.request_and_wait(ENABLE, self.leader), DowngradeResponse)

    def test_member_of_an_earlier_release_blocks_cancelling_a_downgrade(self) -> None:
        self.assertIsInstance(self.request_and_wait(ENABLE, self.leader), DowngradeResponse)
        self.kv_hashes()
        old = self.followers[0]
        self.downgrade_to_first_release(old)
        self.assert_refused(f"member {old.name} runs an earlier release", CANCEL)
        self.upgrade(old)
        self.assertIsInstance(self.request_and_wait(CANCEL, self.leader), DowngradeResponse)
        self.assertEqual({(False, "")}, self.downgrades())

    def test_down_member_blocks_neither_downgrade_nor_alarm(self) -> None:
        """An alarm is refused only if the member has never reported its capabilities."""
        away = self.followers[0]
        self.run_for(1.0)
        self.crash_and_hold(away)
        others = [machine for machine in self.cluster.machines if machine is not away]
        for machine in others:
            machine.crash(0.0)
        self.wait_until(lambda: all(machine.is_serving for machine in others))
        for action in (AlarmRequest.ACTIVATE, AlarmRequest.DEACTIVATE):
            self.assertIsInstance(
                self.request_and_wait(AlarmRequest(action=action, alarm=NOSPACE), self.leader), AlarmResponse
            )
        self.assembly(self.leader).member.clustering.capabilities._peer_capabilities.clear()
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=NOSPACE)
        self.assert_refused(f"member {away.name} has never reported", alarm)
        self.assertIsInstance(self.request_and_wait(ENABLE, self.leader), DowngradeResponse)
        self.assertIsInstance(self.request_and_wait(CANCEL, self.leader), DowngradeResponse)
        self.resume_members(away)
        self.assertEqual({(False, "")}, self.downgrades())


class DowngradeTests(UpgradeScenario):
    """The downgrade status is replicated state."""

    def test_downgrade_survives_restarts_and_reaches_new_members(self) -> None:
        self.assertIsInstance(self.request_and_wait(ENABLE, self.followers[0]), DowngradeResponse)
        self.run_for(2 * VERSION_POLL_SECONDS)
        for _ in range(2):
            self.assertEqual(({(True, "3.5.0")}, {"3.5.0"}), (self.downgrades(), self.versions()))
            for machine in self.cluster.machines:
                machine.crash(0.0)
            self.wait_until_serving()
            self.write_keys(45)  # so that the earlier log is compacted
        self.join(self.add())
        self.assertEqual(({(True, "3.5.0")}, {"3.5.0"}), (self.downgrades(), self.versions()))
        self.assert_hashes_agree()
        self.assertIsInstance(self.request_and_wait(CANCEL, self.leader), DowngradeResponse)
        self.run_for(2 * VERSION_POLL_SECONDS)
        self.assertEqual(({(False, "")}, {"3.6.0"}), (self.downgrades(), self.versions()))
        self.assert_hashes_agree()
