"""Message handlers of candidates and pre-candidates, which yield to a leader of their own term."""

from twistedetcd.raft.describe import role_name
from twistedetcd.raft.follower import handle_leader_message
from twistedetcd.raft.state import Raft
from twistedetcd.raft.types import Message


def yield_to_leader(raft: Raft, message: Message) -> None:
    """Make a candidate follow the leader that sent ``message``, then handle the message as a follower."""
    raft.become_follower(message.term, message.sender)
    handle_leader_message(raft, message)


def ignore_timeout_now(raft: Raft, message: Message) -> None:
    """Ignore MsgTimeoutNow, because this member is already campaigning."""
    if raft.trace:
        text = "{id:x} [term {term} state {state}] ignored MsgTimeoutNow from {sender:x}"
        state = role_name(raft.role)
        raft.trace("DEBUG", text, id=raft.id, term=raft.term, state=state, sender=message.sender)
