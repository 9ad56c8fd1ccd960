"""A member and its clients on a system that refuses threads."""

from itertools import count
from pathlib import Path

from twisted.internet.defer import gatherResults
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock

from tests.descriptors import open_descriptors, open_files
from tests.garbage import stop_collector
from tests.service.support import ServiceCase, config_of
from tests.threads import refuse_threads
from twistedetcd import sync
from twistedetcd.errors import MemberError
from twistedetcd.pb.rpc_pb2 import AuthUserAddRequest, DefragmentRequest
from twistedetcd.peers.tcp import TCPNetwork


class ThreadShortageTests(ServiceCase):
    async def test_running_member_writes_hashes_defragments_and_stops_without_new_threads(self):
        etcd = await self.started("--bcrypt-cost=4", "--fsync-in=thread")
        refuse_threads(self)
        call = etcd.client.channel.call
        await etcd.client.put("key", "")
        users = [AuthUserAddRequest(name=name, password="secret") for name in "abc"]
        await gatherResults([call("/etcdserverpb.Auth/UserAdd", user) for user in users])
        await call("/etcdserverpb.Maintenance/Defragment", DefragmentRequest())
        await etcd.stopService()

    async def test_start_names_the_cause_and_leaves_nothing_whichever_thread_is_refused(self):
        logs = Path(self.mktemp())
        logs.mkdir()
        etcd = self.build(f"--audit-log={logs}/audit.log")
        for allowed in count():
            shortage = refuse_threads(self, allowed)
            try:
                etcd.startService()
                break
            except MemberError as error:
                self.assertIn("limit on threads", str(error))
            shortage.restore()
            self.assert_nothing_left()
            self.assertEqual([], open_files(str(logs)))
        await etcd.ready
        await etcd.client.put("key", "")

    def test_blocking_client_that_gets_no_thread_keeps_no_descriptor(self):
        stop_collector(self)
        before = len(open_descriptors())
        refuse_threads(self)
        error = self.assertRaises(RuntimeError, sync.connect, "unix://" + self.mktemp())
        self.assertEqual(before, len(open_descriptors()))
        self.assertIn("limit on threads", str(error))

    def test_peer_with_an_ipv6_address_is_dialed_without_a_thread(self):
        network = MemoryReactorClock()
        TCPNetwork(config_of(self.directory), network).endpoint("http://[::1]:2380").connect(Factory())
        self.assertEqual([("::1", 2380)], [attempt[:2] for attempt in network.tcpClients])
