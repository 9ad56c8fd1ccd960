"""The rows of the client."""

from functools import partial

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.client.servers import MemoryDialer, Servers
from tests.retries.case import WORK, RetryMixin
from tests.tiers import extended
from twistedetcd.cli.ctl.mirror_destination import Destination
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.lease import Lease
from twistedetcd.client.queue import call_with_retries
from twistedetcd.client.txn import put
from twistedetcd.errors import NoLeaderError, PermissionDeniedError
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.util.timer import Timer

HEADER = {"revision": 1}
DAY_SECONDS = 86_400
RESPONSES = {
    "Authenticate": rpc_pb2.AuthenticateResponse(token="token"),
    "LeaseGrant": rpc_pb2.LeaseGrantResponse(ID=1, TTL=3),
    "LeaseKeepAlive": rpc_pb2.LeaseKeepAliveResponse(ID=1, TTL=DAY_SECONDS),
    "LeaseRevoke": rpc_pb2.LeaseRevokeResponse(),
    "MemberList": rpc_pb2.MemberListResponse(members=[{"name": "a", "clientURLs": ["http://member:1"]}]),
    "Put": rpc_pb2.PutResponse(header=HEADER),
    "Range": rpc_pb2.RangeResponse(header=HEADER),
    "Txn": rpc_pb2.TxnResponse(header=HEADER, succeeded=True),
    "Watch": rpc_pb2.WatchResponse(header=HEADER, created=True),
}


class Responder:
    """Serves one call: with the error that the test has set for its RPC, or else with `RESPONSES`."""

    def __init__(self, case, name, call):
        self.case, self.name, self.call = case, name, call

    def message_received(self, message):
        if error := self.case.errors.get(self.name):
            self.case.attempts += 1
            self.call.fail(error.code, error.message)
            return
        self.case.served.add(self.name)
        self.call.send(RESPONSES[self.name].SerializeToString())
        if self.name not in ("Watch", "LeaseKeepAlive"):
            self.call.finish()

    def half_closed(self):
        """Only messages matter."""

    cancelled = writable = half_closed


@extended
class ClientTests(RetryMixin, SynchronousTestCase):
    def setUp(self):
        self.servers = Servers()
        self.clock = self.servers.clock
        self.errors, self.served = {}, set()
        self.methods = {
            path.encode(): Method(stream=partial(Responder, self, path.rpartition("/")[2]))
            for path in METHODS
        }
        self.servers.start(1, self.methods)

    def connect(self, **options):
        client = EtcdClient(self.servers.channel([1], **options), self.clock)
        self.addCleanup(self.clock.advance, 1)
        self.addCleanup(client.close)
        return client

    def count_fake_resources(self):
        return {"connections": len(self.servers.network.ends)}

    def assert_served(self, name):
        self.served.clear()
        self.clock.advance(15)
        self.assertIn(name, self.served)

    def check_failing(self, name, error=NoLeaderError):
        self.errors[name] = error()
        self.assert_bounded()
        self.errors.clear()
        self.assert_served(name)

    def test_connection_that_is_refused(self):
        self.servers.stop(1)
        self.count_calls(MemoryDialer, "connect")
        self.watch = self.connect().watch(WORK)
        self.assert_bounded()
        self.servers.start(1, self.methods)
        self.assert_served("Watch")

    def test_connection_that_keeps_breaking(self):
        self.count_calls(MemoryDialer, "connect")
        self.watch = self.connect().watch("key")
        breaker = Timer(self.clock)
        breaker.repeat(2, partial(self.servers.drop_connections, 1))
        self.assert_bounded()
        breaker.stop()
        self.servers.drop_connections(1)
        self.assert_served("Watch")

    def test_call_with_a_long_timeout(self):
        reading = self.connect(call_seconds=DAY_SECONDS).range(WORK)
        self.check_failing("Range")
        self.successResultOf(reading)

    def test_request_of_a_lock_or_a_recipe(self):
        client = self.connect()
        reading = Deferred.fromCoroutine(call_with_retries(client, lambda: client.range(WORK)))
        self.check_failing("Range")
        self.successResultOf(reading)

    def test_write_of_make_mirror(self):
        notices = []
        destination = Destination(self.connect(), 128, notices.append)
        writing = Deferred.fromCoroutine(destination.write_revision([put("key", WORK)]))
        self.check_failing("Txn")
        self.successResultOf(writing)
        self.assertEqual(1, len(notices))

    def test_login(self):
        self.watch = self.connect(user="user", password="password").watch(WORK)
        self.check_failing("Authenticate")

    def test_watch(self):
        self.watch = self.connect().watch(WORK)
        self.check_failing("Watch")

    def test_mirror_that_cannot_load(self):
        self.mirror = self.connect().mirror(WORK)
        self.check_failing("Range")

    def test_wait_for_a_mirror_that_cannot_load(self):
        loading = self.connect().mirror(WORK).wait_synced(DAY_SECONDS)
        self.check_failing("Range")
        self.successResultOf(loading)

    def test_renewal(self):
        self.attempts_per_minute_max = 400  # A renewal hurries, because its lease of 3 s would expire.
        lease = Lease(self.connect().channel, self.clock, id=1, ttl_seconds=3)
        self.clock.advance(1)  # The first response extends it by a day.
        self.check_failing("LeaseKeepAlive")
        self.assertFalse(lease.is_over)

    def test_revocation(self):
        Lease(self.connect().channel, self.clock, id=1, ttl_seconds=3).give_up()
        self.errors["LeaseRevoke"] = NoLeaderError()
        self.clock.advance(30)  # The first failure belongs to the caller, with its traceback.
        self.check_failing("LeaseRevoke")

    def test_endpoint_sync(self):
        self.watch = self.connect(sync_seconds=1).watch("key")
        self.check_failing("MemberList", PermissionDeniedError)

    def test_registration(self):
        registering = self.connect().register("key", WORK)
        self.clock.advance(1)
        self.successResultOf(registering).lease.stop()
        self.check_failing("LeaseGrant", PermissionDeniedError)
