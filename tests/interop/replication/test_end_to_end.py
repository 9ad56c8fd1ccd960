"""Three real members with mutual TLS on every port serve grpcio, with each durable backend."""

from pathlib import Path
from queue import SimpleQueue

import grpc

from tests.interop.clusters import PUT, RANGE, ClusterCase, Load
from tests.interop.servers import CALL_SECONDS_MAX, open_channel
from tests.tiers import quick
from twistedetcd.backends import berkeleydb
from twistedetcd.pb import rpc_pb2 as pb

tier = quick


class LMDBTests(ClusterCase):
    backend = "lmdb"

    def setUp(self):
        self.create_cluster(flags=[f"--backend={self.backend}"], client_tls=True).start()

    def test_client_with_a_certificate_writes_reads_and_watches_through_different_members(self):
        watched, written, read = self.members.servers.values()
        requests = SimpleQueue()
        self.addCleanup(requests.put, None)
        requests.put(pb.WatchRequest(create_request={"key": b"key"}))
        watch = watched.channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )(iter(requests.get, None), timeout=CALL_SECONDS_MAX)
        self.assertTrue(next(watch).created)

        lease = written.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600)).ID
        written.call(PUT, pb.PutRequest(key=b"key", value=b"value", lease=lease))
        [pair] = read.call(RANGE, pb.RangeRequest(key=b"key")).kvs
        self.assertEqual(b"value", pair.value)
        self.assertEqual([pair], [event.kv for event in next(watch).events])

        read.call("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
        [deletion] = next(watch).events
        self.assertEqual(deletion.DELETE, deletion.type)

        read.disconnect()
        read.credentials = grpc.ssl_channel_credentials(Path(self.members.authority.ca_file).read_bytes())
        error = self.assertRaises(grpc.RpcError, read.call, RANGE, pb.RangeRequest(key=b"key"))
        self.assertEqual(grpc.StatusCode.UNAVAILABLE, error.code())

    def test_acknowledged_writes_survive_killing_the_leader_and_then_every_member(self):
        members = self.members
        load = Load(members, lambda endpoint: open_channel(endpoint, credentials=members["m1"].credentials))
        self.addCleanup(load.stop)
        load.wait_for_more(5, *members.servers)
        members.kill(members.leader())
        load.wait_for_more(5)
        for name in members.live:
            members.kill(name)
        members.start()
        load.wait_for_more(5, *members.servers)
        self.stop_load_and_verify(load)


class BerkeleyDBTests(LMDBTests):
    backend = "berkeleydb"
    skip = "needs berkeleydb" if berkeleydb.db is None else None
