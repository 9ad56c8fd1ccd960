"""Streaming and maintenance calls of the JSON API, compared with a recording of Go etcd."""

import json
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.jsonstreams import CALLS, send
from tests.interop.servers import our_server

RECORDED = Path(__file__).parents[1] / "jsonstreams.jsonl"


class JSONStreamsTests(SynchronousTestCase):
    def test_json_streams_and_maintenance_calls_match_the_etcd_3_6_recording(self) -> None:
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        server.start()
        recorded = [json.loads(line) for line in RECORDED.read_text().splitlines()]
        self.assertEqual([call.path for call in CALLS], [line["asks"] for line in recorded])
        for call, line in zip(CALLS, recorded, strict=True):
            self.assertEqual(line["gives"], send("127.0.0.1", server.port, call), call)
