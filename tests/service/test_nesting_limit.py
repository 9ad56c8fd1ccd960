"""A transaction at the nesting limit, whose response is one level deeper, works on every route."""

import json
from pathlib import Path
from urllib.request import urlopen

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import sync, txn
from twistedetcd.api.http.gateway.mapping import JSON_SLICE_BYTES, encode
from twistedetcd.pb.responses import parse_txn_response
from twistedetcd.pb.rpc_pb2 import TxnRequest
from twistedetcd.testing.server import temporary_member

NESTING_LEVELS_MAX = 49
TXN_PATH = "/etcdserverpb.KV/Txn"


def deepest_request(*operations):
    request = inner = TxnRequest()
    for _ in range(NESTING_LEVELS_MAX):
        inner = inner.success.add().request_txn
    inner.success.extend(operations)
    return request


class NestingLimitTests(SynchronousTestCase):
    def setUp(self):
        self.audit_log = Path(self.mktemp()).absolute()
        self.member = self.enterContext(temporary_member(audit_log=str(self.audit_log)))

    def test_json_response_is_complete_whether_or_not_it_is_encoded_in_slices(self):
        for size in (3, 3 * JSON_SLICE_BYTES):
            self.member.client.put("a", bytes(size))
            body = encode(deepest_request(txn.get("a")))
            with urlopen(f"{self.member.url}/v3/kv/txn", body, 60) as reply:
                response = json.load(reply)
            self.assertTrue(response["succeeded"] and response["header"]["revision"])
            for _ in range(NESTING_LEVELS_MAX):
                response = response["responses"][0]["response_txn"]
            self.assertEqual(
                "AAAA" * (size // 3), response["responses"][0]["response_range"]["kvs"][0]["value"]
            )

    def test_both_kinds_of_client_get_the_response_and_the_audit_log_has_the_operation(self):
        with sync.connect(self.member.url) as network_client:
            for client in (self.member.client, network_client, network_client.prefixed("p/")):
                response = client.call(TXN_PATH, deepest_request(txn.put("a", ""), txn.get("a")))
                revision = response.header.revision
                for _ in range(NESTING_LEVELS_MAX):
                    response = response.responses[0].response_txn
                record = response.responses[1].response_range.kvs[0]
                self.assertEqual((b"a", revision), (record.key, record.mod_revision))
        self.member.close()
        records = [json.loads(line) for line in self.audit_log.read_text().splitlines()]
        executed = [
            [one["op"] for one in record["executed"]] for record in records if record["method"] == TXN_PATH
        ]
        self.assertEqual([["put", "range"]] * 3, executed)


class MalformedResponseTests(SynchronousTestCase):
    def test_malformed_response_is_still_refused(self):
        for data in (b"\xff", b"\x0a\x01\xff", b"\x1a\x01\xff"):
            self.assertRaises(DecodeError, parse_txn_response, data)
