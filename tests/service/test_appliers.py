"""No client route of `EtcdService` is open before its applier is active."""

from types import SimpleNamespace

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from tests.service.support import ServiceCase, reactor
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.errors import NoSpaceError, StoppedError
from twistedetcd.member_data import applier_plugins
from twistedetcd.server.compatibility.applier_negotiation import ApplierNegotiation


class InactiveApplierTests(ServiceCase):
    def setUp(self):
        super().setUp()
        factory = SimpleNamespace(name="no-puts", changes_results=True, link=NoSpaceApplier)
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {}))

    async def start_until_leader_without_negotiation(self):
        self.negotiations = []
        self.start_negotiation = ApplierNegotiation.start_as_leader
        self.patch(ApplierNegotiation, "start_as_leader", lambda this: self.negotiations.append(this))
        etcd = self.build("--applier=no-puts", "--election-timeout=50000")  # The wait must not expire.
        etcd.startService()
        while etcd.member.clustering.not_ready_reason():
            await deferLater(reactor, 0.01)
        return etcd

    async def test_ports_and_in_process_clients_serve_only_once_the_applier_is_active(self):
        etcd = await self.start_until_leader_without_negotiation()
        early_put = self.assertFailure(etcd.client.put("k", "v"), NoSpaceError)
        self.assertEqual([], etcd.client_ports)
        self.start_negotiation(*self.negotiations)
        await etcd.ready
        self.assertTrue(etcd.client_ports)
        await early_put

    async def test_call_made_right_after_the_start_succeeds_unless_it_is_cancelled(self):
        etcd = self.build("--applier=no-puts")
        etcd.startService()
        cancelled = self.assertFailure(etcd.client.add_role("cancelled"), CancelledError)
        added = etcd.client.add_role("added")
        cancelled.cancel()
        await added
        await cancelled
        self.assertEqual(["added"], list(await etcd.client.roles()))

    async def test_stop_fails_the_calls_of_a_child_service_instead_of_waiting_for_them(self):
        etcd = await self.start_until_leader_without_negotiation()

        async def write_twice():
            await self.assertFailure(etcd.client.put("k", "v"), StoppedError)
            await self.assertFailure(etcd.client_of("other").put("k", "v"), StoppedError)

        child, writes = Service(), Deferred.fromCoroutine(write_twice())
        child.stopService = lambda: writes
        child.setServiceParent(etcd)
        await etcd.stopService()

    async def test_stop_ends_the_wait(self):
        etcd = await self.start_until_leader_without_negotiation()
        ready = self.assertFailure(etcd.ready, StoppedError)
        await etcd.stopService()
        await ready
