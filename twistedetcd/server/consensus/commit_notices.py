"""Delays a leader's messages that carry only a commit index, so that the next append can carry it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.interfaces import IReactorTime

from twistedetcd.raft.types import Message, MessageType
from twistedetcd.util.timer import Timer

COMMIT_NOTICE_DELAY_SECONDS = 0.001
"""How long a leader waits for an append that can carry the commit index."""


def are_commit_only_messages(messages: Sequence[Message]) -> bool:
    """Whether messages carry a commit index and no entries."""
    return all(message.type is MessageType.APP and not message.entries for message in messages)


class CommitNotices:
    """Holds commit-only messages until the next append, or for `COMMIT_NOTICE_DELAY_SECONDS` at most."""

    def __init__(self, clock: IReactorTime, send: Callable[[Sequence[Message]], None]) -> None:
        self._send_messages = send
        self._delayed_notice_by_member: dict[int, Message] = {}  # by member
        self._flush_timer = Timer(clock)

    def delay(self, messages: Sequence[Message]) -> None:
        """Queue commit-only messages, keeping the latest for each member."""
        for message in messages:
            self._delayed_notice_by_member[message.to] = message
        if not self._flush_timer.is_pending:
            self._flush_timer.start(COMMIT_NOTICE_DELAY_SECONDS, self._send_delayed_notices)

    def prepend_delayed_notices(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Prepend the delayed commit updates to ``messages``, except where an append supersedes them."""
        if not self._delayed_notice_by_member:
            return messages
        delayed, self._delayed_notice_by_member = self._delayed_notice_by_member, {}
        self.stop()
        for message in messages:
            if message.type is MessageType.APP:
                delayed.pop(message.to, None)
        return [*delayed.values(), *messages]

    def _send_delayed_notices(self) -> None:
        self._send_messages(self.prepend_delayed_notices(()))

    def stop(self) -> None:
        """Cancel the timer that sends delayed commit index updates."""
        self._flush_timer.stop()
