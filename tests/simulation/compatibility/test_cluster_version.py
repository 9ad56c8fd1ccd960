"""The etcd version that members advertise follows their cluster, and rises only on request."""

from dataclasses import replace

from tests.simulation.auto_scenario import AutoScenario
from tests.simulation.compatibility.test_upgrades import CANCEL, UpgradeScenario
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.server.compatibility.versions import VERSION_POLL_SECONDS

FLAG = "--advertise-etcd-version=3.7"
DOWNGRADE = pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version="3.6")
AT_3_6, AT_3_7 = ("3.6.14", "3.6.0", "3.6.0"), ("3.7.4", "3.7.0", "3.7.0")
"""The server, cluster and storage versions of a member."""


class VersionScenario(UpgradeScenario):
    """A cluster whose members are restarted with and without the flag."""

    def restart(self, value, *machines):
        for machine in machines or self.cluster.machines:
            machine.config = replace(machine.config, advertise_etcd_version=value)
            machine.kill()
            self.wait_until_serving()

    def reported(self, machine):
        status = self.request_and_wait(pb.StatusRequest(), machine)
        return status.version, self.assembly(machine).member.cluster.version, status.storageVersion

    def assert_settles_at(self, *expected):
        self.run_for(2 * VERSION_POLL_SECONDS)
        self.assertEqual(set(expected), set(map(self.reported, self.cluster.machines)))

    def adopt(self):
        """Leave the cluster at 3.7 with no member that has the flag, as after a migration from etcd 3.7."""
        self.restart("3.7")
        self.assert_settles_at(AT_3_7)
        self.restart("auto")


class ClusterVersionTests(VersionScenario):
    def test_version_rises_only_once_every_member_asks_for_it(self):
        """A member with the flag stands for one that was upgraded to etcd 3.7."""
        last, *others = self.cluster.machines
        self.assert_settles_at(AT_3_6)
        self.restart("3.7", *others)
        self.assert_settles_at(AT_3_6, ("3.7.4", "3.6.0", "3.6.0"))
        self.restart("3.7", last)
        self.assert_settles_at(AT_3_7)

    def test_restarted_and_joining_members_adopt_3_7_without_the_flag(self):
        self.adopt()
        self.write_keys(45)  # so that the new member needs a snapshot
        self.join(self.add())
        self.assert_settles_at(AT_3_7)
        self.assert_hashes_agree()

    def test_downgrade_of_members_that_adopted_3_7_completes_and_lasts(self):
        self.adopt()
        self.assertIsInstance(self.request_and_wait(DOWNGRADE, self.leader), pb.DowngradeResponse)
        self.run_for(2 * VERSION_POLL_SECONDS)
        self.assertEqual({(False, "")}, self.downgrades())
        self.restart("auto")
        self.join(self.add())
        self.assert_settles_at(AT_3_6)

    def test_downgrade_lasts_while_a_member_asks_for_3_7_and_cancelling_it_raises_nothing(self):
        self.adopt()
        self.restart("3.7", *self.cluster.machines[1:])
        self.assertIsInstance(self.request_and_wait(DOWNGRADE, self.leader), pb.DowngradeResponse)
        self.run_for(2 * VERSION_POLL_SECONDS)
        self.assertEqual({(True, "3.6.0")}, self.downgrades())
        self.assertIsInstance(self.request_and_wait(CANCEL, self.leader), pb.DowngradeResponse)
        self.assert_settles_at(AT_3_6, ("3.7.4", "3.6.0", "3.6.0"))


class SingleMemberTests(VersionScenario):
    members = 1

    def test_auth_status_needs_credentials_only_below_3_7(self):
        for request in (
            pb.AuthUserAddRequest(name="root", options={"no_password": True}),
            pb.AuthRoleAddRequest(name="root"),
            pb.AuthUserGrantRoleRequest(user="root", role="root"),
            pb.AuthEnableRequest(),
        ):
            self.request_and_wait(request)
        self.assert_refused("user name is empty", pb.AuthStatusRequest())
        self.restart("3.7")
        self.run_for(VERSION_POLL_SECONDS)
        self.assertTrue(self.request_and_wait(pb.AuthStatusRequest()).enabled)
        self.assert_refused("user name is empty", pb.AuthUserListRequest())


class CrashTests(VersionScenario):
    members = 1
    flags = (FLAG, "--backend-batch-interval=60s")

    def test_version_that_only_the_log_holds_is_not_overwritten(self):
        self.wait_until(lambda: self.assembly(self.machine).member.cluster.version == "3.7.0")
        self.machine.config = replace(self.machine.config, advertise_etcd_version="auto")
        self.machine.crash(0.0)
        self.wait_until_serving()
        self.assert_settles_at(AT_3_7)


class AutomaticJoinTests(AutoScenario):
    def test_replacement_without_the_flag_adopts_3_7(self):
        self.create(FLAG)
        self.form()
        self.wait_until(lambda: self.assembly(self.leader).member.cluster.version == "3.7.0")
        machine = self.followers[0]
        old_id, machine.config = machine.member_id, replace(machine.config, advertise_etcd_version="auto")
        machine.wipe()
        self.assert_replaced(machine, old_id)
        self.assertEqual("3.7.4", self.request_and_wait(pb.StatusRequest(), machine).version)

    def test_replacement_changes_nothing_in_a_cluster_newer_than_3_7(self):
        self.form()
        self.run_for(VERSION_POLL_SECONDS)
        before = {member.id for member in self.listed()}
        for machine in self.machines:
            self.assembly(machine).member.cluster.version = "3.8.0"
        self.followers[0].wipe()
        self.run_for(30)
        self.assert_logged("downgrade enable 3.7")
        self.assertEqual(before, {member.id for member in self.listed()})
