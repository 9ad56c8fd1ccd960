"""An application's callback that raises does not leave those who wait for the service without a result."""

import socket
from dataclasses import replace

from twisted.internet.defer import Deferred

from tests.service.support import ServiceCase, config_of, reactor
from twistedetcd.errors import MemberError
from twistedetcd.service import EtcdService


class ApplicationError(Exception):
    pass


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
