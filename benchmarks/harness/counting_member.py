"""
``python -P counting_member.py FLAGS``: run a member and count its work, which a busy machine hardly distorts.

This file imports nothing from `benchmarks`, so that the interpreter of another checkout can run it.
On SIGUSR2 the member writes its `Counts` as JSON beside its data directory.
"""

import cProfile
import json
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple


class Counts(NamedTuple):
    """
    The raft messages that a member has sent, its reactor turns, and its Python calls.

    Python 3.11 counts only the calls of the reactor thread, so compare members on the same Python.
    """

    messages: int
    turns: int
    calls: int


class CountingPoller:
    """A poller wrapper that counts reactor turns."""

    def __init__(self, poller: Any) -> None:
        self._poller = poller
        self.turn_count = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._poller, name)

    def poll(self, *arguments: Any) -> Any:
        self.turn_count += 1
        return self._poller.poll(*arguments)


def counts_path(data_directory: Path) -> Path:
    """Return the file to which a member writes its counts."""
    return data_directory.with_suffix(".counts")


def install(path: Path) -> None:
    """Start counting on the global reactor, which must be the epoll reactor."""
    from twisted.internet import reactor

    from twistedetcd.server.messaging.sender import MessageSender

    owner: Any = reactor
    sender: Any = MessageSender
    owner._poller = poller = CountingPoller(owner._poller)
    profile, send, message_count = cProfile.Profile(), sender.send, 0

    def counting_send(self: object, messages: Sequence[object]) -> None:
        nonlocal message_count
        message_count += len(messages)
        send(self, messages)

    def report(number: int, frame: object) -> None:
        profile.disable()
        entries: list[Any] = profile.getstats()
        calls = sum([entry.callcount for entry in entries if entry.code.co_filename != __file__])
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(Counts(message_count, poller.turn_count, calls)))
        partial.replace(path)
        # Not before the first signal, because it would slow the start.
        profile.enable(subcalls=False, builtins=False)

    sender.send = counting_send
    signal.signal(signal.SIGUSR2, report)


if __name__ == "__main__":
    from twistedetcd.tap import main

    [data] = (flag.partition("=")[2] for flag in sys.argv if flag.startswith("--data-dir="))
    install(counts_path(Path(data)))
    main()
