"""The table of Raft message handlers."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.roles import MESSAGE_HANDLERS_BY_ROLE
from twistedetcd.raft.types import MessageType, Role
from twistedetcd.testing.roles import table, unheard


class HandlerTableTests(SynchronousTestCase):
    """``python -m twistedetcd.testing.roles`` prints the table that the code uses."""

    def test_printed_table_lists_every_raft_message_handler(self) -> None:
        """A star marks the handlers that ignore senders outside the configuration."""
        text = table()
        cells = sum(len(handlers) for handlers in MESSAGE_HANDLERS_BY_ROLE.values())
        self.assertEqual(cells, text.count("`") // 2)
        self.assertIn("| MsgProp | `follower.forward_proposal` | `follower.drop_proposal` |", text)
        self.assertIn("`leader.on_append_response` *", text)

    def test_only_storage_thread_messages_have_no_handler(self) -> None:
        self.assertEqual(["MsgStorageAppend", "MsgStorageApply"], unheard())

    def test_pre_candidate_ignores_votes_and_candidate_ignores_pre_votes(self) -> None:
        self.assertNotIn(MessageType.VOTE_RESP, MESSAGE_HANDLERS_BY_ROLE[Role.PRE_CANDIDATE])
        self.assertNotIn(MessageType.PRE_VOTE_RESP, MESSAGE_HANDLERS_BY_ROLE[Role.CANDIDATE])
