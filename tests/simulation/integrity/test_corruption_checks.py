"""The periodic corruption checks report a record that cannot be hashed, and outlast any failure."""

from contextlib import closing

from twisted.internet.defer import Deferred, fail

from tests.logs import captured_logs
from tests.simulation.members import MembershipScenario
from tests.simulation.warnings.test_warnings import WarningScenario
from twistedetcd.errors import StoreDamagedError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.schema import KEY
from twistedetcd.server.messaging.peer_rpcs import HASH_KV_RPC
from twistedetcd.testing.simulation.process import MemberProcess

CHECK_SECONDS = 5


class CheckScenario(WarningScenario):
    flags = (*MembershipScenario.flags, *WarningScenario.flags, f"--corrupt-check-time={CHECK_SECONDS}s")

    def setUp(self):
        super().setUp()
        # The hash decodes only the records up to the compact revision.
        revision = self.request_and_wait(pb.PutRequest(key=b"k"), self.leader).header.revision
        self.request_and_wait(pb.CompactionRequest(revision=revision), self.leader)
        self.run_for(3)

    def make_record_undecodable(self, machine):
        assembly = self.assembly(machine)
        with closing(assembly.disk.backend.read()) as view:
            [(key, record)] = view.range(KEY, b"", None)
        assembly.disk.backend.target.write({KEY: {key: b"\x0e" + record[1:]}})
        assembly.member.write_buffer.renew()
        machine.expected_failure_reason = "its store was damaged"

    def assert_checks_continue(self):
        with captured_logs() as events:
            self.wait_until(
                lambda: any("finished peer corruption" in one["log_format"] for one in events),
                HASH_KV_RPC.timeout.default_seconds
                + 2 * CHECK_SECONDS,  # A member may stop before it responds.
            )


class WithoutVerificationTests(CheckScenario):
    def assert_stops_for_damage(self, machine):
        errors, exit_on_error = [], MemberProcess._exit_on_error

        def record_and_exit(process, error):
            errors.append(error)
            exit_on_error(process, error)

        self.patch(MemberProcess, "_exit_on_error", record_and_exit)
        machine.is_restart_disabled = True
        self.make_record_undecodable(machine)
        self.wait_until(lambda: machine.process is None)
        self.assertEqual([StoreDamagedError], list(map(type, errors)))
        self.assertIn("member/snap", str(errors[0]))
        self.assert_checks_continue()

    def test_leader_with_an_undecodable_record_stops(self):
        self.assert_stops_for_damage(self.leader)

    def test_follower_with_an_undecodable_record_stops(self):
        self.assert_stops_for_damage(self.followers[0])

    def test_unexpected_error_is_logged_and_the_checks_continue(self):
        hasher = self.assembly(self.leader).member.store_hasher
        fault = self.patch(hasher, "hash", lambda revision: 1 / 0)
        self.run_for(2 * CHECK_SECONDS + 1)
        self.assertGreater(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        fault.restore()
        self.assert_checks_continue()


class WithVerificationTests(CheckScenario):
    flags = (*CheckScenario.flags, "--checksum-verify-interval=24h")

    def test_leader_with_an_undecodable_record_warns_and_transfers_leadership(self):
        machine = self.leader
        process = machine.process
        self.make_record_undecodable(machine)
        self.assert_appears("damage", "replace this member", machine)
        self.assert_checks_continue()
        self.assertIsNot(machine, self.leader)
        self.assertIs(process, machine.process)
        with captured_logs() as events:
            self.wait_until(lambda: any("check found damage" in one["log_format"] for one in events))

    def test_initial_check_fails_with_the_damage_itself(self):
        """Only that error stops the member in the usual way, with one sentence and the next step."""
        member, damage = self.assembly(self.leader).member, StoreDamagedError("the store is damaged")
        self.patch(member.store_hasher, "hash", lambda revision: fail(damage))
        checking = Deferred.fromCoroutine(member.corruption_checker.run_initial_check())
        self.assertIs(damage, self.failureResultOf(checking).value)
