"""A backend written for release 0.1.0 passes the conformance suite and works in a member."""

from __future__ import annotations

import os
import shutil

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

import twisted.plugins
from tests.compatibility import copying
from tests.service.support import ServiceCase, config_of, put
from twistedetcd.service import EtcdService
from twistedetcd.testing.backend import BackendKit


class CopyingBackendTests(BackendKit, SynchronousTestCase):
    """The conformance suite, used as that release documented."""

    factory = copying.copying_engine
    durable = False


class MemberTests(ServiceCase):
    async def serve(self) -> None:
        """Put a key on a member that loads the backend as a plugin, with an option."""
        directory = os.path.abspath(self.mktemp())
        os.makedirs(directory)
        shutil.copy(copying.__file__, os.path.join(directory, "copying_engine.py"))
        self.patch(twisted.plugins, "__path__", [*twisted.plugins.__path__, directory])
        config = config_of(os.path.abspath(self.mktemp()), "--backend=copying:bytes-max=1000000")
        etcd = EtcdService(config)
        etcd.startService()
        try:
            await etcd.ready
            self.assertTrue(await put(etcd, b"k"))
        finally:
            await etcd.stopService()

    def test_member_serves_with_a_backend_plugin_written_for_release_0_1_0(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.serve())
