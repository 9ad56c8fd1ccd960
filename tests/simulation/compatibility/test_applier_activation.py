"""A starting member waits for its applier, for a limited time, and warns while it serves without it."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.members import MembershipScenario
from tests.simulation.offline_tools import using_disk_of
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.http.probes import HealthPage, ProbeResultCollector, probes
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.cluster.appliers import AgreedAppliers
from twistedetcd.member_data import applier_plugins
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, PutResponse, SnapshotRequest
from twistedetcd.server.compatibility.applier_activation import is_applier_inactive
from twistedetcd.server.warning_list import POLL_SECONDS
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.testing.simulation.auto.shell import run_command

FACTORIES = {
    "no-puts": SimpleNamespace(name="no-puts", changes_results=True, link=NoSpaceApplier),
    "observer": SimpleNamespace(name="observer", changes_results=False, link=lambda following: following),
}


class ApplierScenario(MembershipScenario):
    def setUp(self):
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (FACTORIES[word], {}))
        super().setUp()

    def applier_warnings(self, machine):
        current = self.assembly(machine).member.warnings.current()
        return [one.message for one in current if one.kind == "applier"]

    def restart_with(self, machine, applier):
        """Restart a member with another ``--applier``, and run until it knows a leader."""
        self.crash_and_hold(machine)
        machine.config = replace(machine.config, applier=applier)
        machine.is_restart_disabled = False
        machine.start()
        self.wait_until(lambda: machine.process.assembly and self.node(machine).raft.lead)

    def probe(self, machine, path):
        """Return whether a health endpoint reports success."""
        codes = []
        request = SimpleNamespace(
            path=path.partition(b"?")[0],
            uri=path,
            setResponseCode=lambda code, message=None: codes.append(code),
            setHeader=lambda *_: None,
        )
        pages = probes(self.assembly(machine).member, ProbeResultCollector())
        [page] = [one for one in pages if one.path == request.path]
        checks = () if isinstance(page, HealthPage) else (list(page._check_names_by_path.values()), False)
        body = Deferred.fromCoroutine(page._build_response_body(request, *checks))
        self.wait_until(lambda: body.called)
        self.successResultOf(body)
        return 503 not in codes


class RestoreTests(ApplierScenario):
    flags = ("--applier=no-puts",)

    def save_snapshot(self):
        channel, pieces = InProcessChannel(self.assembly(self.leader).methods, self.world.clock), []
        call = channel.open("/etcdserverpb.Maintenance/Snapshot", lambda one: pieces.append(one.blob))
        call.send(SnapshotRequest())
        self.wait_until(lambda: call.ended.called)
        self.successResultOf(call.ended)
        path = Path(self.mktemp()).absolute()
        path.write_bytes(b"".join(pieces))
        return path

    def restore(self, machine, snapshot):
        urls = {one.name: one.config.initial_advertise_peer_urls[0] for one in self.cluster.machines}
        members = ",".join(f"{name}={url}" for name, url in urls.items())
        machine.files = SimulatedFiles(self.world.random(machine.name))
        with using_disk_of(machine):
            run_command(
                machine,
                None,
                f"twistedetcdutl snapshot restore {snapshot} --data-dir={machine.config.data_dir} "
                f"--name={machine.name} --initial-cluster={members} "
                f"--initial-advertise-peer-urls={urls[machine.name]} "
                f"--initial-cluster-token={machine.config.initial_cluster_token}",
            )

    def test_members_serve_as_soon_as_the_applier_is_active_again_and_not_before(self):
        """The leader's first poll waits for the member that is absent."""
        snapshot, present, active_when_ready = self.save_snapshot(), self.cluster.machines[:2], []
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
        self.world.on_ready.append(lambda one: active_when_ready.append(one.assembly.member.cluster.appliers))
        for machine in present:
            self.restore(machine, snapshot)
            machine.start()
        self.wait_until(lambda: any(one.is_serving for one in present))
        self.wait_until(lambda: all(one.is_serving for one in present), 1.0)
        self.assertEqual(["no-puts"] * 2, active_when_ready)
        self.assert_refused("database space exceeded", PutRequest(key=b"k"))
        self.assertEqual([[], []], [self.applier_warnings(one) for one in present])


class RollingRestartTests(ApplierScenario):
    def setUp(self):
        super().setUp()
        self.limit_seconds = self.machine.config.request_timeout_seconds

    def test_member_serves_and_warns_after_one_request_timeout_although_the_leader_lacks_the_flag(self):
        member = self.followers[0]
        self.restart_with(member, "no-puts")
        self.run_for(0.9 * self.limit_seconds)
        self.assertFalse(member.is_serving)
        self.wait_until(lambda: member.is_serving, 0.2 * self.limit_seconds)
        [warning] = self.applier_warnings(member)
        self.assertIn("not activated --applier='no-puts'", warning)
        self.assertEqual([], self.applier_warnings(self.leader))

    def test_warning_stays_while_that_member_leads(self):
        member = self.followers[0]
        self.restart_with(member, "no-puts")
        self.wait_until_serving()
        self.move_leader(member)
        self.run_for(2 * POLL_SECONDS)
        self.assertEqual(1, len(self.applier_warnings(member)))

    def test_election_does_not_extend_the_wait(self):
        member, other = self.followers
        self.restart_with(member, "no-puts")
        self.run_for(0.6 * self.limit_seconds)
        self.move_leader(other)
        self.wait_until(lambda: member.is_serving, 0.5 * self.limit_seconds)

    def test_time_without_a_leader_does_not_count(self):
        member = self.followers[0]
        member.config = replace(member.config, applier="no-puts")
        self.isolate(member)
        member.kill()
        self.run_for(3 * self.limit_seconds)
        self.heal()
        self.wait_until(lambda: self.node(member).raft.lead)
        self.run_for(0.9 * self.limit_seconds)
        self.assertFalse(member.is_serving)

    def test_waiting_member_takes_part_in_the_quorum(self):
        member, other = self.followers
        self.restart_with(member, "no-puts")
        self.crash_and_hold(other)
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"k"), self.leader), PutResponse)
        self.assertFalse(member.is_serving)

    def test_wait_does_not_count_against_leases_because_no_client_can_renew_them(self):
        ttl_seconds, present = 3, self.cluster.machines[:2]
        self.run_for(2.0)  # The backends must have recorded that the absent member has started.
        self.request_and_wait(LeaseGrantRequest(ID=7, TTL=ttl_seconds), self.leader)
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
        for machine in present:
            machine.config = replace(machine.config, applier="no-puts")
            machine.start()
        self.wait_until(lambda: all(one.is_serving for one in present))
        self.assertEqual(1, len(self.applier_warnings(self.leader)))
        lessor = self.assembly(self.leader).member.leases.lessor
        self.run_for(ttl_seconds)
        self.assertIn(7, lessor)
        self.wait_until(lambda: 7 not in lessor, 3.0)

    def test_waiting_member_is_live_but_not_ready(self):
        member, paths = self.followers[0], (b"/livez", b"/health?serializable=true", b"/readyz", b"/health")
        self.restart_with(member, "no-puts")
        self.run_for(1.0)
        self.assertEqual([True, True, False, False], [self.probe(member, path) for path in paths])
        self.wait_until_serving()
        self.assertEqual([True] * 4, [self.probe(member, path) for path in paths])

    def test_member_without_an_applier_that_changes_results_neither_waits_nor_warns(self):
        member = self.followers[0]
        for applier in ("", "observer"):
            self.restart_with(member, applier)
            self.wait_until(lambda: member.is_serving, 0.3 * self.limit_seconds)
            self.run_for(2 * POLL_SECONDS)
            self.assertEqual([], self.applier_warnings(member))

    def test_last_restart_activates_the_applier_and_clears_the_warnings(self):
        for machine in self.cluster.machines:
            self.restart_with(machine, "no-puts")
            self.wait_until_serving()
        self.assert_refused("database space exceeded", PutRequest(key=b"k"), self.cluster.machines[-1])
        self.run_for(2 * POLL_SECONDS)
        self.assertEqual([[]] * 3, [self.applier_warnings(one) for one in self.cluster.machines])


class PolicyTests(SynchronousTestCase):
    def test_applier_is_inactive_if_the_member_has_one_that_the_cluster_does_not_run(self):
        for wanted, agreed, expected in [
            ("", AgreedAppliers(), False),
            ("", AgreedAppliers("limit", True), False),
            ("limit", AgreedAppliers(), True),
            ("limit", AgreedAppliers("limit", True), False),
            ("limit", AgreedAppliers("limit", False), False),  # during an upgrade from 0.5.0
            ("limit:bytes=1", AgreedAppliers("limit:bytes=2", True), True),
        ]:
            self.assertEqual(expected, is_applier_inactive(wanted, agreed), (wanted, agreed))
