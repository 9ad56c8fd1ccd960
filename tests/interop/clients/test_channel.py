"""The client's network channel, against Go etcd and twistedetcd processes."""

from collections import Counter
from signal import SIGKILL
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.interop.clusters import FAST_ELECTIONS, PUT, RANGE, Members
from tests.interop.servers import Server, our_server, reference_server
from tests.tiers import LONG
from twistedetcd.client.channel import NetworkChannel, connect
from twistedetcd.errors import Code, EmptyKeyError, EtcdError, PermissionDeniedError
from twistedetcd.pb import rpc_pb2 as pb

AUTH = "/etcdserverpb.Auth"
WATCH = "/etcdserverpb.Watch/Watch"
VALUE_BYTES = 1_400_000
"""Just below etcd's request size limit."""
PUTS = 600 if LONG else 150


class ServerCase(TestCase):
    timeout = 120

    def open(self, *endpoints: str, **options: Any) -> NetworkChannel:
        channel = connect(reactor, endpoints, **options)
        self.addCleanup(channel.close)
        return channel


class ChannelTests(ServerCase):
    def start(self, make: Any) -> Server:
        server: Server = make(self.mktemp())
        self.addCleanup(server.clean_up)
        return server.start()

    @inlineCallbacks
    def check_calls(self, server: Server) -> Any:
        """Check large messages, an error, and a paused watch."""
        channel = self.open(server.endpoint)
        for number in range(8):
            yield channel.call(PUT, pb.PutRequest(key=b"%d" % number, value=bytes(VALUE_BYTES)))
        listing = yield channel.call(RANGE, pb.RangeRequest(key=b"0", range_end=b"9"))
        self.assertEqual([VALUE_BYTES] * 8, [len(pair.value) for pair in listing.kvs])
        yield self.assertFailure(channel.call(PUT, pb.PutRequest()), EmptyKeyError)
        events: list[Any] = []
        all_received: Deferred[None] = Deferred()

        def received(response: Any) -> None:
            events.extend(response.events)
            if len(events) == 8:
                all_received.callback(None)

        watch = channel.open(WATCH, received)
        stopped = self.assertFailure(watch.ended, EtcdError)
        watch.pause()
        create = pb.WatchCreateRequest(key=b"0", range_end=b"9", start_revision=1)
        watch.send(pb.WatchRequest(create_request=create), lasts=True)
        yield channel.call(RANGE, pb.RangeRequest(key=b"0"))
        self.assertEqual([], events)
        watch.resume()
        yield all_received
        self.assertEqual([b"%d" % number for number in range(8)], [event.kv.key for event in events])
        yield channel.close()
        yield stopped

    @inlineCallbacks
    def check_login(self, server: Server) -> Any:
        """Check logins across a permission change and a restart that invalidates the token."""
        root = self.open(server.endpoint)
        for name in ("root", "u"):
            yield root.call(f"{AUTH}/UserAdd", pb.AuthUserAddRequest(name=name, password="p"))
            yield root.call(f"{AUTH}/RoleAdd", pb.AuthRoleAddRequest(name=name))
            yield root.call(f"{AUTH}/UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
        yield root.call(f"{AUTH}/AuthEnable", pb.AuthEnableRequest())
        root = self.open(server.endpoint, user="root", password="p")
        user = self.open(server.endpoint, user="u", password="p")
        put = pb.PutRequest(key=b"a")
        yield self.assertFailure(user.call(PUT, put), PermissionDeniedError)
        grant = pb.AuthRoleGrantPermissionRequest(name="u", perm={"permType": 2, "key": b"a"})
        yield root.call(f"{AUTH}/RoleGrantPermission", grant)
        yield user.call(PUT, put)
        yield deferToThread(server.stop)  # the reactor has to notice
        yield deferToThread(server.start)
        yield user.call(PUT, put)
        wrong = self.open(server.endpoint, user="u", password="q")
        error = yield self.assertFailure(wrong.call(PUT, put), EtcdError)
        self.assertIs(Code.INVALID_ARGUMENT, error.code)

    def test_large_messages_errors_and_paused_watches_work_with_etcd(self) -> Deferred[Any]:
        return self.check_calls(self.start(reference_server))

    def test_large_messages_errors_and_paused_watches_work_with_twistedetcd(self) -> Deferred[Any]:
        return self.check_calls(self.start(our_server))

    def test_channel_logs_in_again_after_etcd_restarts(self) -> Deferred[Any]:
        return self.check_login(self.start(reference_server))

    def test_channel_logs_in_again_after_twistedetcd_restarts(self) -> Deferred[Any]:
        return self.check_login(self.start(our_server))


class ClusterTests(ServerCase):
    @inlineCallbacks
    def test_acknowledged_puts_apply_once_and_few_fail_when_the_leader_is_killed(self) -> Any:
        members = Members(self.mktemp(), flags=FAST_ELECTIONS, tls=False)
        self.addCleanup(members.clean_up)
        members.start()
        channel = self.open(*[server.endpoint for server in members.servers.values()])
        outcomes: Counter[str] = Counter()
        for number in range(PUTS):
            if number == PUTS // 3:
                members.servers[members.leader()].stop(SIGKILL)
            try:
                response = yield channel.call(PUT, pb.PutRequest(key=b"a", value=b"%d" % number))
                revision = response.header.revision
                outcomes["made"] += 1
            except EtcdError as error:
                self.assertIs(Code.UNAVAILABLE, error.code, error)
                outcomes["unknown"] += 1
        self.assertLess(outcomes["unknown"], 10)
        response = yield channel.call(RANGE, pb.RangeRequest(key=b"a"))
        [pair] = response.kvs
        self.assertEqual((b"%d" % (PUTS - 1), revision), (pair.value, pair.mod_revision))
        self.assertIn(pair.version, range(outcomes["made"], PUTS + 1))
