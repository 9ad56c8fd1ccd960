"""An application's callback that raises does not leave those who wait for the service without a result."""

import socket
import sys
from dataclasses import replace

from twisted.application.service import Service
from twisted.internet.defer import Deferred

from tests.service.support import ServiceCase, config_of, reactor
from twistedetcd.errors import MemberError
from twistedetcd.runtime.lifecycle.local_member import LocalMember
from twistedetcd.service import EtcdService


class ApplicationError(Exception):
    pass


def raise_application_error():
    raise ApplicationError


class RaisingCallbackTests(ServiceCase):
    async def test_ready_reports_a_failed_start_although_on_fatal_raises(self):
        taken = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        reported = Deferred()

        def on_fatal(_):
            reactor.callLater(0, reported.callback, None)
            raise ApplicationError

        etcd = EtcdService(replace(config_of(self.directory), listen_client_urls=(url,)), reactor, on_fatal)
        self.services.append(etcd)
        ready = etcd.ready
        etcd.startService()
        await reported
        await etcd.stopService()
        self.assertIn("cannot listen", self.failureResultOf(ready, MemberError).getErrorMessage())
        self.assertEqual(1, len(self.flushLoggedErrors(ApplicationError)))

    async def test_error_of_a_stopping_child_is_logged_at_once(self):
        etcd = await self.started()
        child = Service()
        child.stopService = raise_application_error
        child.setServiceParent(etcd)
        await etcd.stopService()
        self.assertEqual(1, len(self.flushLoggedErrors(ApplicationError)))

    async def test_member_closes_although_its_transport_raises_at_the_shutdown_notice(self):
        etcd = await self.started()
        self.patch(etcd.member.clustering.peers, "announce_shutdown", raise_application_error)
        await self.assertFailure(etcd.stopService(), ApplicationError)
        self.assert_nothing_left()

    async def test_ready_reports_a_failed_start_although_the_disconnection_raises(self):
        failures = []
        etcd = self.build(endpoints=["unusable"], on_fatal=failures.append)
        self.patch(LocalMember, "disconnect", lambda _: raise_application_error())
        etcd.startService()
        await self.assertFailure(etcd.ready.addTimeout(self.timeout / 4, reactor), MemberError)
        self.assertEqual(1, len(failures))
        await self.assertFailure(etcd.stopService(), ApplicationError)
        self.assert_nothing_left()

    async def test_stop_ends_although_a_child_exits_in_the_restart_behind_it(self):
        failures = []
        etcd = await self.started(on_fatal=failures.append)
        stopped = etcd.stopService()
        child = Service()
        child.startService = sys.exit
        child.setServiceParent(etcd)
        etcd.startService()
        await stopped
        self.assertEqual([SystemExit], [failure.type for failure in failures])
        self.assertEqual(1, len(self.flushLoggedErrors(SystemExit)))

    async def test_member_that_is_ready_without_a_wait_does_not_serve_if_a_child_cannot_start(self):
        etcd = await self.started("--fsync-in=reactor")
        await etcd.stopService()
        child = Service()
        child.startService = raise_application_error
        child.setServiceParent(etcd)
        ready = etcd.ready
        self.assertRaises(ApplicationError, etcd.startService)
        self.assertEqual([], etcd.client_ports)
        await self.assertFailure(ready, ApplicationError)
