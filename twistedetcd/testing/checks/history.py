"""Data types for a recorded history: client operations, watches and committed changes."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

from twistedetcd.errors import Code
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import WatchCreateRequest, WatchResponse

MESSAGE_TEXT_LENGTH_MAX = 200


class Refused(NamedTuple):
    """The outcome of a request that failed and definitely had no effect, unless it waited for a lock."""

    code: Code
    text: str


class Unknown(NamedTuple):
    """An indeterminate outcome, such as a timeout: the request may take effect at most once, at any time."""

    text: str


def format_one_line(message: Message) -> str:
    """Format a protobuf message on one line, truncated to `MESSAGE_TEXT_LENGTH_MAX` characters."""
    text = MessageToString(message, as_one_line=True)
    return text if len(text) <= MESSAGE_TEXT_LENGTH_MAX else text[:MESSAGE_TEXT_LENGTH_MAX] + "..."


@dataclass(frozen=True, slots=True, eq=False)
class Operation:
    """
    One recorded client call.  Operations compare by identity.

    Attributes:
        client: The client's name; a client may have several calls in flight.
        called_at: The time of the call, by the recorder's clock.
        returned_at: The completion time; ``None`` if the call was abandoned or is still pending.
        request: The request.
        outcome: The response or error.
        member: The member that received the request.  Use a new name after each restart, because a restarted
            member may serve serializable reads at an older revision.
        revision: The revision in the response header; 0 if there is none.
    """

    client: str
    called_at: float
    returned_at: float | None
    request: Message
    outcome: Message | Refused | Unknown
    member: str = ""
    revision: int = field(init=False)

    def __post_init__(self) -> None:
        header = getattr(self.outcome, "header", None)
        object.__setattr__(self, "revision", 0 if header is None else header.revision)

    @property
    def kind(self) -> str:
        """The request type's short name, such as ``Put`` for a ``PutRequest``."""
        return str(type(self.request).__name__).removesuffix("Request")

    def __str__(self) -> str:
        outcome = self.outcome
        if isinstance(outcome, Refused):
            result = f"refused: {outcome.text}"
        elif isinstance(outcome, Unknown):
            result = f"unknown: {outcome.text}"
        else:
            result = format_one_line(outcome)
        request_text = f"{self.kind} {format_one_line(self.request)}".rstrip()
        location = f"@{self.member}" if self.member else ""
        until = "" if self.returned_at is None else f"{self.returned_at:g}"
        return f"{self.client}{location} {self.called_at:g}..{until} {request_text} -> {result}"


@dataclass(frozen=True, slots=True, eq=False)
class Watch:
    """
    One recorded watch, from its creation until it is cancelled or its stream breaks.

    Attributes:
        client: The client.
        request: The create request.
        called_at: The time at which the request was sent.
        received: ``(time, response)`` pairs in arrival order.  A broadcast response (watch ID -1) is recorded
            for every watch on the stream.
        ended_at: When the client stopped listening or its stream broke; ``None`` if it listens to the end.
        continues: The watch that this one resumes after a broken stream or a compaction.
        resumes_by_header: Whether the client resumes after the revision in the header of its last events,
            instead of after the last event.  etcd makes that safe only for a backlog of 1,000 revisions.
    """

    client: str
    request: WatchCreateRequest
    called_at: float
    received: Sequence[tuple[float, WatchResponse]]
    ended_at: float | None = None
    continues: Watch | None = None
    resumes_by_header: bool = False

    @property
    def start_revision(self) -> int:
        """The first revision that the watch covers; 0 if it was neither requested nor confirmed."""
        if self.request.start_revision:
            return self.request.start_revision
        first = self.received[0][1] if self.received else None
        return first.header.revision + 1 if first is not None and first.created and not first.canceled else 0

    @property
    def next_revision(self) -> int:
        """The start revision for a watch that resumes this one; 0 means the current revision."""
        following = self.start_revision
        for _, response in self.received:
            if response.compact_revision:
                return response.compact_revision
            if response.events and not response.fragment:
                last = response.events[-1].kv.mod_revision
                following = max(following, (response.header.revision if self.resumes_by_header else last) + 1)
            elif is_progress_notification(response):
                following = max(following, response.header.revision + 1)
        return following

    def __str__(self) -> str:
        request = format_one_line(self.request)
        return f"{self.client} {self.called_at:g} Watch {request}: {len(self.received)} responses"


def is_progress_notification(response: WatchResponse) -> bool:
    """Return whether a watch response is a progress notification."""
    return not (response.events or response.created or response.canceled)


class Change(NamedTuple):
    """
    The events committed at one revision.

    Attributes:
        revision: The revision number.
        events: The events in order, without ``prev_kv``.
        at: When the first member applied it, if that is known.
    """

    revision: int
    events: Sequence[Event]
    at: float | None = None


class Witness:
    """
    The cluster's authoritative history: every committed change, in order and without gaps.

    Attributes:
        changes: One change for each revision after ``base_revision``.
        base: The records that existed at ``base_revision``.
        base_revision: The starting revision; 1 (the empty store) for a complete history.
    """

    def __init__(
        self, changes: Sequence[Change], base: Sequence[KeyValue] = (), base_revision: int = 1
    ) -> None:
        """
        Raises:
            ValueError: A revision is missing, or has no events.
        """
        for revision, change in enumerate(changes, base_revision + 1):
            if change.revision != revision or not change.events:
                raise ValueError(
                    f"invalid history: expected revision {revision} with at least one event, got revision "
                    f"{change.revision} with {change.events}"
                )
        self.changes = changes
        self.base = base
        self.base_revision = base_revision

    @property
    def revision(self) -> int:
        """The last revision in the recorded history of the store's changes."""
        return self.base_revision + len(self.changes)

    def change(self, revision: int) -> Change | None:
        """Return the events committed at a revision, or ``None`` if that revision was not recorded."""
        if self.base_revision < revision <= self.revision:
            return self.changes[revision - self.base_revision - 1]
        return None


class History(NamedTuple):
    """All operations and watches that clients recorded during a run."""

    operations: Sequence[Operation]
    watches: Sequence[Watch] = ()
