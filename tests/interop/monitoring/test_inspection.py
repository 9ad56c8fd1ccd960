"""Inspection over real sockets: against Go etcd, and with client addresses."""

import json
from contextlib import closing
from http.client import HTTPConnection

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import our_server, reference_server
from twistedetcd import sync
from twistedetcd.errors import UnsupportedError


class InspectionTests(SynchronousTestCase):
    def start(self, server, *flags):
        self.addCleanup(server.clean_up)
        client = sync.connect(server.start(*flags).endpoint)
        self.addCleanup(client.close)
        return client

    def test_history_and_revert_work_against_go_etcd_but_usage_is_unsupported(self):
        client = self.start(reference_server(self.mktemp()))
        revision = client.put("k", "v")
        client.delete("k")
        client.revert(client.plan_revert("k", to=revision))
        client.put("other", "v")
        changes = [(change.value, change.time) for change in client.history("k")]
        self.assertEqual([(b"v", None), (None, None), (b"v", None)], changes)
        self.assertRaises(UnsupportedError, client.usage)

    def test_top_audit_log_and_slow_log_name_a_json_clients_address(self):
        """The console is also off by default."""
        server = our_server(self.mktemp())
        client = self.start(server, "--audit-log=audit", "--warning-unary-request-duration=1ns")
        with closing(HTTPConnection(server.endpoint)) as http:
            for _ in range(3):  # repeated headers take a fast path
                http.request("POST", "/v3/kv/put", '{"key":"aw=="}')
                http.getresponse().read()
            remote = "{}:{}".format(*http.sock.getsockname())
            http.request("GET", "/console/")
            self.assertEqual(404, http.getresponse().status)
        self.assertEqual([("127.0.0.1", 4)], [(row.address, row.requests) for row in client.top().clients])
        server.stop()  # A thread writes each log, so only the exit completes them.
        for path, marker in ((server.directory / "audit", "KV/Put"), (server.log, "request stats")):
            lines = [json.loads(line) for line in path.read_text().splitlines() if marker in line]
            self.assertEqual(3, [line["remote"] for line in lines].count(remote))

    def test_timestamp_of_a_revision_survives_an_immediate_restart(self):
        server = our_server(self.mktemp())
        client = self.start(server)
        client.put("k", "v")
        server.stop()
        server.start()
        self.assertIsNotNone(client.history("k")[0].time)
