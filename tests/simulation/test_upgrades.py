"""A cluster whose members are of two releases, since it is upgraded member by member."""

from __future__ import annotations

from typing import Any

from tests.simulation.members import MembersScene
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
from twistedetcd.server.coordination.capabilities import CAPABILITIES
from twistedetcd.server.coordination.versions import LOOK_SECONDS
from twistedetcd.testing.simulation.machine import Machine

ENABLE = DowngradeRequest(action=DowngradeRequest.ENABLE, version="3.5")
CANCEL = DowngradeRequest(action=DowngradeRequest.CANCEL)


class UpgradeScene(MembersScene):
    """Members of which some are of the first release, until they start again."""

    def make_old(self, machine: Machine) -> None:
        """Let a member be as the first release: it stops if it has to carry out a downgrade."""
        member = self.assembly(machine).member
        del member.clustering.peers.answers[CAPABILITIES]
        chain: Any = member.apply_loop._applier
        del chain._store._handlers[kinds.DOWNGRADE_INFO_SET]

    def upgrade(self, machine: Machine) -> None:
        """Start a member again, with this release."""
        machine.kill()
        self.serve()

    def downgrades(self) -> set[tuple[bool, str]]:
        """What all members say of a downgrade, once all have applied the last entry."""
        self.hashes()
        found = set()
        for machine in self.cluster.machines:
            status = self.ask(StatusRequest(), machine)
            assert isinstance(status, StatusResponse), status
            found.add((status.downgradeInfo.enabled, status.downgradeInfo.targetVersion))
        return found

    def versions(self) -> set[str]:
        """The cluster version, as all members know it."""
        self.hashes()
        return {self.assembly(machine).member.cluster.version for machine in self.cluster.machines}

    def assert_hashes(self) -> None:
        """All members hold the same, beside the keys as well."""
        self.assertEqual(1, len(self.hashes()))
        found = set()
        for machine in self.cluster.machines:
            answer = self.ask(HashRequest(), machine)
            assert isinstance(answer, HashResponse), answer
            found.add(answer.hash)
        self.assertEqual(1, len(found))


class MixedTests(UpgradeScene):
    """What an old member cannot carry out is not proposed, whichever member is old or asked."""

    def test_one_is_old(self) -> None:
        """The leader or a follower: a downgrade is refused until that one is upgraded, and all go on."""
        for old in (self.leader, self.followers[0]):
            self.make_old(old)
            for asked in self.cluster.machines:
                if asked is not old:
                    self.assert_refused(f"member {old.name} runs an earlier release", ENABLE, asked)
            self.writes(3)
            self.upgrade(old)
        self.assertIsInstance(self.ask(ENABLE, self.followers[0]), DowngradeResponse)
        self.assertEqual({(True, "3.5.0")}, self.downgrades())

    def test_an_old_learner(self) -> None:
        """A learner carries out entries like all others."""
        learner = self.join(self.add(learner=True))
        self.make_old(learner)
        self.assert_refused(f"member {learner.name} runs an earlier release", ENABLE)
        self.writes(3)
        self.upgrade(learner)
        self.assertIsInstance(self.ask(ENABLE, self.leader), DowngradeResponse)

    def test_one_has_gone_back(self) -> None:
        """A member that went back to the first release during a downgrade does not meet its end."""
        self.assertIsInstance(self.ask(ENABLE, self.leader), DowngradeResponse)
        self.hashes()
        old = self.followers[0]
        self.make_old(old)
        self.assert_refused(f"member {old.name} runs an earlier release", CANCEL)
        self.upgrade(old)
        self.assertIsInstance(self.ask(CANCEL, self.leader), DowngradeResponse)
        self.assertEqual({(False, "")}, self.downgrades())

    def test_one_is_down(self) -> None:
        """A member that is down blocks neither a downgrade nor, after the rest restart, an alarm."""
        away = self.followers[0]
        self.run_for(1.0)
        self.down(away)
        others = [machine for machine in self.cluster.machines if machine is not away]
        for machine in others:
            machine.crash(0.0)
        self.until(lambda: all(machine.serves for machine in others))
        for action in (AlarmRequest.ACTIVATE, AlarmRequest.DEACTIVATE):
            self.assertIsInstance(
                self.ask(AlarmRequest(action=action, alarm=NOSPACE), self.leader), AlarmResponse
            )
        self.assembly(self.leader).member.clustering.capabilities._known.clear()
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=NOSPACE)
        self.assert_refused(f"member {away.name} has never reported", alarm)
        self.assertIsInstance(self.ask(ENABLE, self.leader), DowngradeResponse)
        self.assertIsInstance(self.ask(CANCEL, self.leader), DowngradeResponse)
        self.up(away)
        self.assertEqual({(False, "")}, self.downgrades())


class DowngradeTests(UpgradeScene):
    """A downgrade is part of what all members know."""

    def test_survives(self) -> None:
        """It is there after a restart of all, and for a member that gets a snapshot."""
        self.assertIsInstance(self.ask(ENABLE, self.followers[0]), DowngradeResponse)
        self.run_for(2 * LOOK_SECONDS)
        for _ in range(2):
            self.assertEqual(({(True, "3.5.0")}, {"3.5.0"}), (self.downgrades(), self.versions()))
            for machine in self.cluster.machines:
                machine.crash(0.0)
            self.serve()
            self.writes(45)  # so that the log before is let go
        self.join(self.add())
        self.assertEqual(({(True, "3.5.0")}, {"3.5.0"}), (self.downgrades(), self.versions()))
        self.assert_hashes()
        self.assertIsInstance(self.ask(CANCEL, self.leader), DowngradeResponse)
        self.run_for(2 * LOOK_SECONDS)
        self.assertEqual(({(False, "")}, {"3.6.0"}), (self.downgrades(), self.versions()))
        self.assert_hashes()
