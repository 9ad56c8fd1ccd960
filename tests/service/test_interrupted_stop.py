"""A stop runs to its end, wherever it is called and whether or not its caller waits."""

from dataclasses import replace

from twisted.application.service import Service
from twisted.internet import tcp
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from tests.files.directory_locks import is_locked
from tests.service.support import reactor
from tests.service.test_reopening import AutoCase
from twistedetcd.errors import StoppedError
from twistedetcd.runtime.joining.auto import enrollment
from twistedetcd.service import EtcdService


class CallingChild(Service):
    """Makes a call when it starts, and needs a reactor turn to stop."""

    def __init__(self, call):
        self._call = call

    def startService(self):
        super().startService()
        self._call()

    def stopService(self):
        super().stopService()
        return deferLater(reactor, 0)


class InterruptedStopTests(AutoCase):
    def build_member(self, **changes):
        """Return a service with fixed ports, so that a port which stays open fails its next start."""
        [self.config] = self.configure_seeds(1)
        etcd = EtcdService(replace(self.config, **changes), reactor, on_fatal=self.failures.append)
        self.services.append(etcd)
        return etcd

    async def assert_closed_and_starts_again(self, etcd):
        self.assertFalse(etcd.running)
        self.assert_nothing_left()
        self.assertFalse(is_locked(self.config.data_dir))
        etcd.startService()
        await self.assert_serves(etcd)

    async def assert_serves(self, etcd):
        await etcd.ready
        await etcd.client.put("key", "value")
        self.assertEqual([], self.failures)

    async def test_stop_that_is_cancelled_again_and_again_closes_everything(self):
        etcd = self.build_member(initial_cluster_state="new", backup_to=self.mktemp())
        etcd.startService()
        await self.assert_serves(etcd)
        await etcd.client.lock("lock").acquire()
        stopped = etcd.stopService().addErrback(lambda failure: failure.trap(CancelledError))
        for _ in range(20):
            stopped.cancel()
            await deferLater(reactor, 0)
        await stopped
        await etcd.stopService()
        await self.assert_closed_and_starts_again(etcd)

    async def test_cancelling_a_stop_ends_the_wait_for_a_child_that_never_stops(self):
        etcd = self.build_member(initial_cluster_state="new")
        child = Service()
        child.setServiceParent(etcd)
        etcd.startService()
        await self.assert_serves(etcd)
        hanging = self.patch(child, "stopService", Deferred)
        stopped = etcd.stopService()
        stopped.cancel()
        await stopped
        hanging.restore()
        await self.assert_closed_and_starts_again(etcd)

    def call_once(self, *calls):
        """Return a callback that makes the calls the first time, and a list that then has their results."""
        results = []

        def callback(*_):
            if not results:
                results.extend(call() for call in calls)

        return callback, results

    async def test_stop_in_a_wait_within_start_service_cancels_the_start(self):
        etcd = self.build_member(initial_cluster_state="new")
        etcd.on_waiting, stops = self.call_once(etcd.stopService)
        ready = etcd.ready
        etcd.startService()
        await stops[0]
        self.assertFalse(etcd.running)
        await self.assert_fails(ready, StoppedError)
        await self.assert_closed_and_starts_again(etcd)

    async def test_restart_in_a_wait_within_start_service_completes_the_second_start(self):
        etcd = self.build_member(initial_cluster_state="new")
        etcd.on_waiting, results = self.call_once(etcd.stopService, etcd.startService)
        etcd.startService()
        await results[0]
        await self.assert_serves(etcd)

    async def test_stop_from_a_starting_child_cancels_the_start(self):
        etcd = self.build_member(initial_cluster_state="new")
        stop, stops = self.call_once(etcd.stopService)
        CallingChild(stop).setServiceParent(etcd)
        etcd.startService()
        await stops[0]
        await self.assert_closed_and_starts_again(etcd)

    async def test_stop_while_a_new_seed_closes_its_waiting_port_leaves_no_port_open(self):
        self.patch(enrollment, "DIAL_WAIT_SECONDS", 0.01)
        etcd = self.build_member()
        stopped = Deferred()

        def stop_listening(port):
            patch.restore()
            # The port closes in the next turn, right after this call.
            port.reactor.callLater(0, lambda: etcd.stopService().chainDeferred(stopped))
            return port.stopListening()

        patch = self.patch(tcp.Port, "stopListening", stop_listening)
        etcd.startService()
        await stopped
        await self.assert_closed_and_starts_again(etcd)
