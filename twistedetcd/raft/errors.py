"""Errors raised by Raft and its storage.  None is returned directly to a client."""


class RaftError(Exception):
    """Raft rejected a call or message without changing its state."""

    text = ""

    def __init__(self, text: str | None = None) -> None:
        super().__init__(self.text if text is None else text)


class ProposalDroppedError(RaftError):
    """The proposal was not appended: no leader, a leadership transfer, or the uncommitted size limit."""

    text = "raft proposal dropped"


class LocalMessageError(RaftError):
    """A message that only this member may send to itself came from outside."""

    text = "raft: cannot step raft local message"


class PeerNotFoundError(RaftError):
    """A response came from a member that is not in the configuration."""

    text = "raft: cannot step as peer not found"


class MalformedMessageError(RaftError):
    """A peer sent a Raft message that no correct member would send."""


class ConfChangeError(RaftError):
    """A membership change that cannot be read, or that the current configuration does not allow."""


class StorageError(RaftError):
    """The log could not serve a read; each subclass says why."""


class LogCompactedError(StorageError):
    """The entry was compacted away; only a snapshot covers it."""

    text = "requested index is unavailable due to compaction"


class LogUnavailableError(StorageError):
    """The entry is not in the log yet."""

    text = "requested entry at index is unavailable"


class SnapshotOutOfDateError(StorageError):
    """The storage already has a newer snapshot."""

    text = "requested index is older than the existing snapshot"


class SnapshotTemporarilyUnavailableError(StorageError):
    """The snapshot is still being created; retry later."""

    text = "snapshot is temporarily unavailable"


class InvariantError(AssertionError):
    """
    A Raft invariant was violated, by a bug or by a disk that lost durable data.

    The state can no longer be trusted: the member stops.  Not an ``assert``, so that ``-O`` does not hide it.
    """


class LogLostError(InvariantError):
    """This member has lost log entries that it acknowledged to the leader, and can no longer be trusted."""
