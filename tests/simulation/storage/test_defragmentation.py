"""Defragmentation of a member of a busy cluster."""

import gc
import sys

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import StoppedError
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.server.storage import defragmentation, store_copy
from twistedetcd.testing.simulation.machine import Machine

VALUE_BYTES = 500


class DefragmentationTests(MembershipScenario):
    """The copy takes 1 KB in 20 ms, and the writers would add 1 KB in 10 ms."""

    flags = ("--backend-batch-interval=100ms",)  # at their real scale, these batches would not be small

    def setUp(self) -> None:
        self.patch(defragmentation, "UNTHROTTLED_WRITE_BYTES", 4 * VALUE_BYTES)
        self.patch(store_copy, "COPY_BATCH_KEYS_MAX", 2)
        super().setUp()
        self.outcomes = []
        for _ in range(20):
            self.write_briefly()

    def write_briefly(self) -> None:
        for _ in range(2):
            request = PutRequest(key=b"k", value=bytes(VALUE_BYTES))
            self.caller.ask(self.leader, request).addCallback(self.outcomes.append)
        self.run_for(0.01)

    def defragment_under_writes(self, machine: Machine) -> tuple[bool, bool]:
        """Write until it has ended, or for three seconds; return whether it ended, and was ever outrun."""
        machine.process.backend_thread.extra_delay_seconds = 0.02
        running = self.assembly(machine).member.defragmentation
        defragmented, was_outrun = running.run(), False
        for _ in range(300):
            self.write_briefly()
            was_outrun |= running.is_outrun
            if defragmented.called:
                self.successResultOf(defragmented)
                break
        return defragmented.called, was_outrun

    def assert_finishes_without_refusing_writes(self, machine: Machine) -> None:
        term = self.cluster.term
        self.assertEqual((True, True), self.defragment_under_writes(machine))
        self.run_for(6.0)
        self.assertEqual({PutResponse}, set(map(type, self.outcomes)))
        self.assertEqual(term, self.cluster.term)
        machine.crash(0.0)
        self.wait_until_serving()
        self.assertEqual(1, len(self.kv_hashes()))

    def test_leader_finishes_although_writers_would_outrun_it_and_refuses_no_write(self) -> None:
        self.assert_finishes_without_refusing_writes(self.leader)

    def test_follower_finishes_although_writers_would_outrun_it_and_refuses_no_write(self) -> None:
        self.assert_finishes_without_refusing_writes(self.followers[0])

    def test_these_writers_outrun_a_copy_that_does_not_hold_them_back(self) -> None:
        self.patch(defragmentation.Defragmentation, "is_outrun", False)
        self.assertEqual((False, False), self.defragment_under_writes(self.leader))

    def test_stop_ends_a_defragmentation_that_waits_for_its_first_commit(self) -> None:
        machine = self.followers[0]
        member = self.assembly(machine).member
        machine.process.backend_thread.extra_delay_seconds = 0.5
        self.write_keys(1, machine)
        defragmented = member.defragmentation.run()
        machine.stop()
        self.wait_until(lambda: defragmented.called)
        self.failureResultOf(defragmented, StoppedError)
        self.wait_until_serving()
        self.assertEqual(1, len(self.kv_hashes()))

    def test_defragmentation_that_begins_while_another_job_has_paused_commits_follows_it(self) -> None:
        member = self.assembly(self.leader).member
        paused = member.committer.flush_and_pause()
        self.wait_until(lambda: paused.called)
        self.write_keys(1)
        defragmented = member.defragmentation.run()
        self.run_for(1.0)
        self.assertNoResult(defragmented)
        member.committer.resume()
        self.wait_until(lambda: defragmented.called)
        self.successResultOf(defragmented)
        self.assertEqual(1, len(self.kv_hashes()))

    def test_abandoned_defragmentation_is_garbage_collected_without_an_error(self) -> None:
        machine, errors = self.followers[0], []
        self.patch(sys, "unraisablehook", errors.append)
        self.assembly(machine).member.defragmentation.run()
        self.run_for(0.01)
        machine.kill()
        self.wait_until_serving()
        self.run_for(10.0)
        gc.collect()
        self.assertEqual([], [error for error in errors if "_defragment" in repr(error.object)])
