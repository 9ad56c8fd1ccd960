"""The reference model agrees with the real store."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.apply.harness import ApplierHarness
from tests.testing.checks.requests import Requests
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    TxnRequest,
)
from twistedetcd.testing.checks.model import ReferenceModel

KINDS = {
    "PutRequest": kinds.PUT,
    "DeleteRangeRequest": kinds.DELETE_RANGE,
    "TxnRequest": kinds.TXN,
    "CompactionRequest": kinds.COMPACTION,
    "LeaseGrantRequest": kinds.LEASE_GRANT,
    "LeaseRevokeRequest": kinds.LEASE_REVOKE,
}


def response_or_error(call: Any) -> Any:
    """Return the response without server-specific fields, or the error."""
    try:
        response = call()
    except EtcdError as error:
        return error.code, error.message
    for name in ("cluster_id", "member_id", "raft_term"):
        response.header.ClearField(name)
    return response


def random_request(random: Random, requests: Requests, model: ReferenceModel) -> Any:
    """Return a request of any kind that is proposed through Raft."""
    roll = random.random()
    if roll < 0.35:
        return requests.put()
    if roll < 0.45:
        return requests.delete()
    if roll < 0.8:
        return requests.txn(model.revision)
    if roll < 0.85:
        return CompactionRequest(revision=model.revision - random.randrange(-1, 30))
    if roll < 0.93:
        return LeaseGrantRequest(ID=random.choice(requests.leases), TTL=60)
    return LeaseRevokeRequest(ID=random.choice(requests.leases))


class ModelTests(SynchronousTestCase):
    """The store and the model return the same responses and errors."""

    @extended
    def test_model_matches_the_store_after_every_request(self) -> None:
        refused = 0
        for seed in range(15):
            random = Random(seed)
            requests, model, member = Requests(random), ReferenceModel(), ApplierHarness()
            requests.leases = [1, 2, 3]
            for _ in range(60):
                request = random_request(random, requests, model)
                expected = response_or_error(lambda: member.apply(KINDS[type(request).__name__], request))  # noqa: B023
                found = response_or_error(lambda: model.apply(request))  # noqa: B023
                self.assertEqual(expected, found, (seed, request))
                refused += isinstance(found, tuple)
                everything = model.scan(b"\0", b"\0", model.revision)
                records, _ = member.store.range(b"\0", b"")
                self.assertEqual([item.SerializeToString() for item in everything], records)
        self.assertTrue(refused)

    @extended
    def test_model_range_matches_a_range_in_a_store_transaction(self) -> None:
        for seed in range(15):
            random = Random(seed)
            requests, model, member = Requests(random), ReferenceModel(), ApplierHarness()
            for _ in range(20):
                request = requests.txn(model.revision) if random.random() < 0.5 else requests.put()
                response_or_error(lambda: member.apply(KINDS[type(request).__name__], request))  # noqa: B023
                response_or_error(lambda: model.apply(request))  # noqa: B023
            for _ in range(40):
                read = requests.range(model.revision)
                request = TxnRequest()
                request.success.add().request_range.CopyFrom(read)
                expected = response_or_error(lambda: member.apply(kinds.TXN, request))  # noqa: B023
                found = response_or_error(lambda: model.apply(read))  # noqa: B023
                if not isinstance(expected, tuple):
                    expected = expected.responses[0].response_range
                self.assertEqual(expected, found, (seed, read))

    def test_evaluating_a_request_does_not_change_the_model(self) -> None:
        model = ReferenceModel()
        model.apply(PutRequest(key=b"a", value=b"1"))
        _, events = model.evaluate(PutRequest(key=b"a", value=b"2"))
        self.assertEqual([(b"2", 3)], [(event.kv.value, event.kv.mod_revision) for event in events])
        self.assertEqual(b"1", model.apply(RangeRequest(key=b"a")).kvs[0].value)
        self.assertEqual(2, model.revision)

    def test_past_revisions_are_readable_in_a_model_initialized_from_existing_records(self) -> None:
        model = ReferenceModel()
        for value in (b"1", b"2", b"3"):
            model.apply(PutRequest(key=b"a", value=value))
        later = ReferenceModel(model.scan(b"", b"\0", 3), 3)
        later.apply(PutRequest(key=b"a", value=b"3"))
        for each in (model, later):
            values = [
                each.apply(RangeRequest(key=b"a", revision=revision)).kvs[0].value for revision in (3, 4, 0)
            ]
            self.assertEqual([b"2", b"3", b"3"], values)
