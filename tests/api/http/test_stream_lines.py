"""The events of JSON watches are encoded once, with the same result as for each watch by itself."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.api.http.gateway import stream_lines
from twistedetcd.api.http.gateway.mapping import encode
from twistedetcd.api.http.gateway.stream_lines import StreamLineEncoder
from twistedetcd.pb.rpc_pb2 import WatchResponse

NUMBERS = (0, 1, 0x38, 0x5A, 127, 128, 0x5A << 7, 2**63 - 1)


class StreamLineTests(SynchronousTestCase):
    def test_line_equals_the_encoding_of_the_whole_response(self):
        random, encoder = Random(1), StreamLineEncoder()
        for _ in range(500):
            header = dict.fromkeys(
                ("cluster_id", "member_id", "revision", "raft_term"), random.choice(NUMBERS)
            )
            response = WatchResponse(
                header=random.choice((header, header, None)),
                watch_id=random.choice((-1, *NUMBERS)),
                created=random.random() < 0.1,
                fragment=random.random() < 0.3,
                events=[{"kv": {"key": bytes(random.choice((1, 200)))}}] * random.randrange(3),
            )
            line = encoder.encode(WatchResponse, response.SerializeToString())
            self.assertEqual(b'{"result":%b}\n' % encode(response), line)

    def test_events_are_encoded_once_for_watches_with_different_ids(self):
        encoder, encoded_events = StreamLineEncoder(), []
        self.patch(stream_lines, "encode", lambda one: encoded_events.extend(one.events) or encode(one))
        for watch_id in NUMBERS:
            response = WatchResponse(header={}, watch_id=watch_id, fragment=watch_id % 2 == 1, events=[{}])
            encoder.encode(WatchResponse, response.SerializeToString())
        self.assertEqual(1, len(encoded_events))
