"""Validation of the proposals that other members forward."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import RequestEncoder
from twistedetcd.cluster.members import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.raft.changebytes import encode_conf_change
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from twistedetcd.server.consensus.proposal_check import validate_forwarded_proposal

MEMBER = Member(5, ("http://five:2380",))


def change_entry(conf_change: ConfChange | ConfChangeV2) -> Entry:
    kind, data = encode_conf_change(conf_change)
    return Entry(0, 0, data, kind)


class ProposalValidationTests(SynchronousTestCase):
    """Once committed, an entry that cannot be applied stops every member, now and at each restart."""

    def test_malformed_or_unknown_forwarded_requests_are_dropped(self) -> None:
        put = RequestEncoder(1).encode(kinds.PUT, PutRequest(key=b"k").SerializeToString())
        self.assertTrue(validate_forwarded_proposal(Entry(0, 0, put), MemberRegistry()))
        unknown = put[:3] + put[3 : 3 + put[2]] + b"\xfa\x7f\x00"
        for data in (b"", b"\xff\xff\xff\xff", b"\x08\x01", put[:-1], unknown):
            self.assertFalse(validate_forwarded_proposal(Entry(0, 0, data), MemberRegistry()), data)

    def test_membership_change_with_invalid_peer_urls_is_dropped_unless_it_is_a_promotion(self) -> None:
        for urls in ((), ("http://a :1",), ("http://a:1", "http://${IP}:1")):
            member = MEMBER._replace(peer_urls=urls)
            for kind in (
                ConfChangeType.ADD_NODE,
                ConfChangeType.ADD_LEARNER_NODE,
                ConfChangeType.UPDATE_NODE,
            ):
                proposal = change_entry(ConfChange(1, kind, 5, member.to_conf_change_context()))
                self.assertIsNone(validate_forwarded_proposal(proposal, MemberRegistry()))
            promotion = ConfChange(
                1, ConfChangeType.ADD_NODE, 5, member.to_conf_change_context(is_promote=True)
            )
            self.assertTrue(validate_forwarded_proposal(change_entry(promotion), MemberRegistry()))

    def test_malformed_or_joint_membership_changes_are_dropped(self) -> None:
        add = ConfChange(1, ConfChangeType.ADD_NODE, 5, MEMBER.to_conf_change_context())
        self.assertTrue(validate_forwarded_proposal(change_entry(add), MemberRegistry()))
        self.assertTrue(
            validate_forwarded_proposal(
                change_entry(ConfChange(1, ConfChangeType.REMOVE_NODE, 9)), MemberRegistry()
            )
        )
        for bad in (
            add._replace(context=b"not JSON"),
            add._replace(context=b"[" * 100_000),
            add._replace(node_id=6),
            add._replace(type=17),
            ConfChangeV2(changes=(ConfChangeSingle(ConfChangeType.REMOVE_NODE, 5),)),
        ):
            self.assertFalse(validate_forwarded_proposal(change_entry(bad), MemberRegistry()), bad)
        self.assertFalse(
            validate_forwarded_proposal(Entry(0, 0, b"\xff", EntryType.CONF_CHANGE), MemberRegistry())
        )
