"""
A request from an HTTP peer must carry this cluster's ID.

etcd requires it on the stream, pipeline and snapshot routes (``checkClusterCompatibilityFromHeader``), and
twistedetcd also on its own RPC route.  etcd's prober sends none.
"""

import re

from tests.peers.port_support import MESSAGE, THEIRS
from tests.peers.test_rafthttp import SNAPSHOT, STREAM, URLS, AutoCase, request
from twistedetcd.peers.rafthttp.codec import StreamType, encode
from twistedetcd.wire import encode_message

REQUESTS = (
    (STREAM, b""),
    (STREAM.replace("/message/", "/msgapp/"), b""),
    ("POST /raft", encode_message(MESSAGE)),
    ("POST /raft/snapshot", encode(StreamType.MESSAGE, SNAPSHOT) + b"data"),
    ("POST /raft/rpc/time", b""),
)
"""The request line and body of a valid request for each route."""


def without_cluster_id(data):
    stripped, count = re.subn(rb"x-etcd-cluster-id: \w+\r\n", b"", data)
    assert count == 1, data
    return stripped


class ClusterIDTests(AutoCase):
    def setUp(self):
        super().setUp()
        self.transport.add_peer(THEIRS, URLS)

    def assert_rejected(self, data):
        client = self.connect_and_send(data, seconds=3)
        self.assertEqual(b"HTTP/1.1 412", client.received[:12], data)
        self.assertTrue(client.received.endswith(b"\r\n\r\ncluster ID mismatch\n"), client.received)
        self.assertIsNotNone(client.ended)
        self.assertEqual(([], []), (self.receiver.messages, self.receiver.sinks))

    def test_request_without_cluster_id_is_rejected(self):
        for line, body in REQUESTS:
            self.assert_rejected(without_cluster_id(request(line, body)))

    def test_request_with_empty_cluster_id_is_rejected(self):
        for line, body in REQUESTS:
            self.assert_rejected(request(line, body, x_etcd_cluster_id=""))

    def test_message_with_cluster_id_is_delivered(self):
        self.connect_and_send(request("POST /raft", encode_message(MESSAGE)))
        self.assertEqual([MESSAGE], self.receiver.messages)

    def test_raft_probing_request_is_served_without_a_cluster_id(self):
        client = self.connect_and_send(without_cluster_id(request("GET /raft/probing")))
        self.assertEqual(b"HTTP/1.1 200", client.received[:12])
