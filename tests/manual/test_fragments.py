"""The code fragments in the manual work as their pages describe."""

import re
from types import SimpleNamespace
from typing import Any

from twisted.internet.defer import inlineCallbacks
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase, TestCase
from zope.interface.verify import verifyObject

from tests.manual import DOCS, programs
from tests.service.support import ServiceCase, config_of
from twistedetcd import connect, txn
from twistedetcd.errors import Code, EtcdError
from twistedetcd.interfaces import IApplierFactory
from twistedetcd.member_data import applier_plugins
from twistedetcd.protocols.grpc import Method
from twistedetcd.service import EtcdService
from twistedetcd.testing.applier import ApplierKit


def documented_applier_factory() -> Any:
    """Run the applier example in docs/plugins.md, and return an instance of its factory."""
    [program] = [one for one in programs("plugins.md") if "IApplierFactory" in one]
    names: dict[str, Any] = {"__name__": "no_spaces"}
    exec(compile(program, "plugins.md", "exec"), names)
    return names["Factory"]()


class PortTests(SynchronousTestCase):
    """docs/grpc.md."""

    def test_server_example_in_the_grpc_docs_listens_on_port_50051(self) -> None:
        [program] = programs("grpc.md")
        reactor = MemoryReactorClock()
        exec(compile(program, "grpc.md", "exec"), {"reactor": reactor})
        self.assertEqual(50051, reactor.tcpServers[0][0])


class ApplierConformanceTests(ApplierKit, SynchronousTestCase):
    """The applier example in docs/plugins.md passes the conformance suite."""

    def setUp(self) -> None:
        self.factory = documented_applier_factory()


class ApplierTests(ServiceCase):
    """The applier example in docs/plugins.md, in a member."""

    async def test_applier_example_rejects_only_keys_with_a_space_in_puts_and_transactions(self) -> None:
        factory = documented_applier_factory()
        verifyObject(IApplierFactory, factory)
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {}))
        etcd = await self.started(f"--applier={factory.name}")
        client = etcd.client
        await client.put(b"a", b"a value may have spaces")
        for write in (lambda: client.put(b"b c", b"1"), lambda: client.txn([], [txn.put(b"b c", b"1")])):
            refused = await self.assertFailure(write(), EtcdError)
            self.assertEqual(Code.INVALID_ARGUMENT, refused.code)
            self.assertEqual("a key must not contain a space", str(refused))
        stored = await client.range(b"a", b"z")
        self.assertEqual([b"a"], [record.key for record in stored.kvs])


class InterceptorTests(TestCase):
    """The interceptor example in docs/plugins.md."""

    @inlineCallbacks
    def test_interceptor_example_rejects_puts_and_allows_reads(self) -> Any:
        names: dict[str, Any] = {"EtcdService": EtcdService, "config": config_of(self.mktemp())}
        exec(compile(programs("plugins.md")[-2], "plugins.md", "exec"), names)
        etcd = names["etcd"]
        etcd.startService()
        self.addCleanup(etcd.stopService)
        yield etcd.ready
        self.assertIsNone((yield etcd.client.get(b"a")))
        refused = yield self.assertFailure(etcd.client.put(b"a", b"1"), EtcdError)
        self.assertEqual((Code.UNAVAILABLE, "only reads here"), (refused.code, str(refused)))


class WatchResumptionTests(ServiceCase):
    """The rule in docs/guarantees.md for a program that handles one event at a time."""

    async def test_new_watch_has_the_rest_of_a_transaction(self) -> None:
        [word] = re.findall(
            r"resume \*\*(at|after)\*\* the `mod_revision`", (DOCS / "guarantees.md").read_text()
        )
        client = (await self.started()).client
        await client.txn([], [txn.put("a", ""), txn.put("b", "")])
        await client.put("c", "")
        async with client.watch("a", "z", revision=1) as watch:
            handled = await watch.next()
        revision = handled.kv.mod_revision + {"at": 0, "after": 1}[word]
        async with client.watch("a", "z", revision=revision) as watch:
            self.assertEqual([b"a", b"b", b"c"], [event.kv.key for event in await watch.batch()])


class UserNameTests(ServiceCase):
    """The function in docs/plugins.md that names an interceptor's caller."""

    async def test_client_with_an_invalid_token_logs_in_again(self) -> None:
        names: dict[str, Any] = {}
        exec(compile(programs("plugins.md")[-1], "plugins.md", "exec"), names)
        users = []

        def build_interceptor(member, identity):
            def around(path, served):
                def put(call, raw):
                    users.append(names["user_name"](identity, call))
                    served.unary(call, raw)

                return Method(unary=put) if path.endswith("/Put") else served

            return SimpleNamespace(around=around)

        etcd = await self.started("--bcrypt-cost=4", call_links=[build_interceptor])
        await etcd.client.add_user("root", "secret")
        await etcd.client.grant_role("root", "root")
        await etcd.client.enable_auth()
        endpoint = f"127.0.0.1:{etcd.client_ports[0].getHost().port}"
        async with connect(endpoint, user="root", password="secret") as client:
            client.channel.authenticator.token = "expired.1"
            await client.put("key", "")
        self.assertEqual([None, "root"], users)
