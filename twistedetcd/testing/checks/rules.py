"""The guarantees that a cluster gives its clients, and the type that reports a violation."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum


class Rule(Enum):
    """A client-visible guarantee; each value states the guarantee in words."""

    # Key-value operations.
    ONE_WRITE = "a revision is the effect of one write"
    KEPT = "an acknowledged write is in the history at the revision of its response, with exactly its effect"
    EXPLAINED = "every revision is the effect of one request, applied at most once, or of a lease expiry"
    REAL_TIME = "a write is ordered after every revision observed before it started"
    FRESH = "a linearizable response is at least as recent as any revision observed before the request"
    NOT_AHEAD = "a response never reflects a write that has not started yet"
    ANSWER = "a response matches the reference model at its revision"
    COMPACTED = "a linearizable read of an already compacted revision fails"
    MONOTONIC = "a client's revisions never decrease (per member, for non-linearizable responses)"

    # Watches.
    ORDERED = "watch events are delivered in revision order"
    UNIQUE = "no watch event is delivered twice"
    RELIABLE = "no watch event is skipped"
    ATOMIC = "the events of one revision are delivered together"
    RESUMABLE = "a resumed watch starts immediately after the last revision delivered"
    BOOKMARKABLE = "a progress notification means that all events up to its revision were delivered"
    RESUMABLE_BY_HEADER = "a response with events means that all events up to its revision were delivered"
    TRUE_EVENTS = "every event matches a committed change and the watch request"
    CREATED_FIRST = "a watch's first response confirms its creation"
    ENDED = "a watch receives nothing after it is cancelled or compacted"
    COMPACTED_WATCH = "a watch fails as compacted only if it needs a compacted revision"

    # Leases and locks.
    LEASE_KEPT = "a lease lives for its TTL after its last acknowledged renewal, unless it is revoked"
    LEASE_ENDS = "an unrenewed lease expires soon after its TTL while the cluster has a leader"
    LEASE_REVOKED = "no renewal or TTL query finds a lease after its revocation is acknowledged"
    LEASE_KEYS = "removing a lease deletes all its keys, and no key is attached to it afterwards"
    ONE_HOLDER = "a lock has a single holder, the first in its wait queue"

    # Members.
    DURABLE = "every acknowledged write is in the history of every member that is up to date"
    SAME_HISTORY = "all members hold the same history"
    SAME_HASH = "hashes at one revision and one compact revision are equal"


@dataclass(frozen=True)
class Violation:
    """
    A violation of a guarantee, found in a history.

    Attributes:
        rule: The violated guarantee.
        text: A description of the violation.
        records: The operations or watches concerned, for a transcript.
    """

    rule: Rule
    text: str
    records: Sequence[object] = ()

    def __str__(self) -> str:
        lines = [f"{self.rule.name}: {self.text} (the rule: {self.rule.value})"]
        return "\n    ".join([*lines, *map(str, self.records)])
