"""The code fragments in the manual work as their pages describe."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import inlineCallbacks
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase, TestCase

from tests.manual import programs
from tests.service.support import config_of
from twistedetcd.errors import Code, EtcdError
from twistedetcd.service import EtcdService


class PortTests(SynchronousTestCase):
    """docs/grpc.md."""

    def test_server_example_in_the_grpc_docs_listens_on_port_50051(self) -> None:
        [program] = programs("grpc.md")
        reactor = MemoryReactorClock()
        exec(compile(program, "grpc.md", "exec"), {"reactor": reactor})
        self.assertEqual(50051, reactor.tcpServers[0][0])


class InterceptorTests(TestCase):
    """The interceptor example in docs/plugins.md."""

    @inlineCallbacks
    def test_interceptor_example_rejects_puts_and_allows_reads(self) -> Any:
        names: dict[str, Any] = {"EtcdService": EtcdService, "config": config_of(self.mktemp())}
        exec(compile(programs("plugins.md")[-1], "plugins.md", "exec"), names)
        etcd = names["etcd"]
        etcd.startService()
        self.addCleanup(etcd.stopService)
        yield etcd.ready
        self.assertIsNone((yield etcd.client.get(b"a")))
        refused = yield self.assertFailure(etcd.client.put(b"a", b"1"), EtcdError)
        self.assertEqual((Code.UNAVAILABLE, "only reads here"), (refused.code, str(refused)))
