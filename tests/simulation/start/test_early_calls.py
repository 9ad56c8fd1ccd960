"""The in-process calls that an application makes between ``startService`` and ``ready``."""

from twisted.application.service import Service
from twisted.internet.defer import Deferred

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import StoppedError, TimeoutError
from twistedetcd.pb.v3lock_pb2 import LockRequest


class EarlyCallTests(MembershipScenario):
    def start_without_quorum(self):
        """Restart the first member alone, and return its client."""
        for machine in self.cluster.machines:
            self.crash_and_hold(machine)
        self.machine.start()
        self.run_for(0.001)
        return self.machine.process.client

    def test_watch_sees_a_later_put_and_nothing_from_before_the_start(self):
        self.crash_and_hold(self.machine)
        self.wait_until(self.cluster.leader)
        self.write_keys(40, prefix=b"k")  # The member needs a snapshot.
        self.machine.start()
        self.run_for(0.001)
        client = self.machine.process.client
        watch, put = client.watch(b"k", b"l"), client.put(b"k", b"early")
        self.resume_members(self.machine)
        self.run_for(1)
        self.assertEqual(
            [self.successResultOf(put)], [event.kv.mod_revision for event in self.batch_of(watch)]
        )

    def batch_of(self, watch):
        return self.successResultOf(watch.batch())

    def test_watch_keeps_its_place_for_longer_than_a_request_timeout(self):
        client = self.start_without_quorum()
        watch = client.watch(b"k")
        self.run_for(3 * self.machine.config.request_timeout_seconds)
        self.machine.process._lifecycle.when_ready().addCallback(lambda _: client.put(b"k", b"at ready"))
        self.resume_members(*self.cluster.machines)
        self.run_for(1)
        self.assertEqual([b"at ready"], [event.kv.value for event in self.batch_of(watch)])

    def test_put_that_has_waited_for_a_request_timeout_fails_and_is_never_applied(self):
        put = self.start_without_quorum().put(b"k", b"early")
        self.run_for(self.machine.config.request_timeout_seconds - 0.1)
        self.assertNoResult(put)
        self.run_for(0.2)
        self.failureResultOf(put, TimeoutError)
        self.resume_members(*self.cluster.machines)
        self.assertEqual([], self.keys())

    def test_static_member_without_a_quorum_serves_serializable_reads_and_its_status(self):
        self.put(b"k")
        self.wait_for_backends()
        client = self.start_without_quorum()
        client.watch(b"k")
        read, status = client.get(b"k", serializable=True), client.status()
        self.run_for(0.1)
        self.assertEqual(b"v", self.successResultOf(read).value)
        self.assertEqual(0, self.successResultOf(status).leader)

    def test_call_whose_handler_is_a_stream_waits_like_any_other(self):
        client = self.start_without_quorum()
        locked = client.call("/v3lockpb.Lock/Lock", LockRequest(name=b"lock"))
        self.resume_members(*self.cluster.machines)
        self.run_for(1)
        self.assertTrue(self.successResultOf(locked).key.startswith(b"lock/"))

    def test_stop_fails_a_waiting_call_although_a_child_service_waits_for_it(self):
        put, child = self.start_without_quorum().put(b"k", b"early"), Service()
        ended = Deferred()
        put.addErrback(lambda failure: ended.callback(failure.type))
        child.stopService = lambda: ended
        child.setServiceParent(self.machine.process.service)
        outcomes = []
        ended.addCallback(outcomes.append)
        self.machine.stop()
        self.run_for(0.01)
        self.assertEqual([StoppedError], outcomes)
