"""The state that test vector commands act on: nodes, in-flight messages and captured output."""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import APPEND_THREAD, APPLY_THREAD, Message, MessageType, Snapshot
from twistedetcd.testing.vectors.syntax import CommandError, VectorError

LOG_LEVELS = ("DEBUG", "INFO", "WARN", "ERROR", "FATAL", "NONE")
_SILENT_LOG_LEVEL = LOG_LEVELS.index("NONE")


class OutputBuffer:
    """A buffer of command output, filtered by log level; level NONE suppresses all output."""

    def __init__(self) -> None:
        self._log_level = 0
        self._buffered_text: list[str] = []

    @property
    def is_output_suppressed(self) -> bool:
        """Whether all output is suppressed."""
        return self._log_level == _SILENT_LOG_LEVEL

    def set_log_level(self, name: str) -> None:
        """
        Set the minimum log level to capture.

        Raises:
            CommandError: There is no such level.
        """
        if name.upper() not in LOG_LEVELS:
            raise CommandError(f"log levels must be either of [{' '.join(LOG_LEVELS)}]")
        self._log_level = LOG_LEVELS.index(name.upper())

    @contextmanager
    def preserve_log_level(self) -> Iterator[None]:
        """Restore the current log level when the context exits."""
        level = self._log_level
        try:
            yield
        finally:
            self._log_level = level

    def write(self, text: str) -> None:
        """Append text verbatim, unless output is suppressed."""
        if not self.is_output_suppressed:
            self._buffered_text.append(text)

    def trace(self, level: str, text: str, /, **fields: object) -> None:
        """Capture a Raft trace line if it is at or above the current log level."""
        if LOG_LEVELS.index(level) >= self._log_level:
            self.write(f"{level} {text.format(**fields)}\n")

    @contextmanager
    def indent_output(self) -> Iterator[None]:
        """Indent output written within the context by two spaces, ending each line with a newline."""
        outer, self._buffered_text = self._buffered_text, []
        try:
            yield
        finally:
            lines = self.take_text().splitlines()
            self._buffered_text = outer
            for line in lines:
                self.write(f"  {line}\n")

    def take_text(self) -> str:
        """Return the buffered output and clear the buffer."""
        text, self._buffered_text = "".join(self._buffered_text), []
        return text


class SnapshotHistoryStorage(MemoryStorage):
    """In-memory Raft storage whose snapshot always reflects the last applied entry."""

    def __init__(self, first: Snapshot) -> None:
        super().__init__()
        self.applied_snapshots = [first]

    def snapshot(self) -> Snapshot:
        """Return a snapshot of the state after the last applied entry."""
        return self.applied_snapshots[-1]


@dataclass(slots=True)
class Node:
    """A Raft node with its storage and the queues of its append and apply threads."""

    raft: RawNode
    storage: SnapshotHistoryStorage
    has_async_storage: bool
    append_queue: deque[Message] = field(default_factory=deque)
    apply_queue: deque[Message] = field(default_factory=deque)

    @property
    def id(self) -> int:
        """The node's Raft ID, starting at 1."""
        return self.raft.id


@dataclass(slots=True)
class ClusterEnvironment:
    """The nodes, in-flight messages and output of one test file."""

    nodes: list[Node] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    """In-flight messages, oldest first."""
    output: OutputBuffer = field(default_factory=OutputBuffer)

    def node(self, id: int) -> Node:
        """Return the node with this ID, or raise `VectorError`."""
        if not 1 <= id <= len(self.nodes):
            raise VectorError(f"there is no node {id}")
        return self.nodes[id - 1]

    def take_messages_to_node(
        self, to: int, kind: MessageType | None = None, *, local: bool = True
    ) -> list[Message]:
        """
        Remove and return the in-flight messages addressed to a node.

        Args:
            to: The recipient's ID.
            kind: If given, take only messages of this type.
            local: Whether to include self-addressed and storage thread messages.
        """
        taken, left = list[Message](), list[Message]()
        for message in self.messages:
            wanted = message.to == to and (kind is None or message.type is kind)
            (taken if wanted and (local or not _is_storage_thread_message(message)) else left).append(message)
        self.messages = left
        return taken


def _is_storage_thread_message(message: Message) -> bool:
    threads = (APPEND_THREAD, APPLY_THREAD)
    return message.sender == message.to or message.sender in threads or message.to in threads
