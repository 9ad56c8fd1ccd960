"""
What the clients have written and seen.

A read may show a write whose response is still on its way.  So the states that members have shown are only
collected during the storm, and verified at its end.
"""

from bisect import bisect
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from hashlib import sha256
from threading import Lock
from typing import NamedTuple

from tests.interop.storm.checks import ViolationError
from twistedetcd.pb.kv_pb2 import KeyValue

Changes = Mapping[bytes, bytes | None]
"""The new value of each key, or `None` to delete it."""


class Version(NamedTuple):
    """A key after a write.  The digest of a deletion is `None`."""

    key: bytes
    revision: int
    digest: bytes | None


class State(NamedTuple):
    """All keys at one revision, as a read or a snapshot has shown them."""

    source: str
    revision: int
    versions: tuple[Version, ...]


def digest_of(value: bytes | None) -> bytes | None:
    """Return what the ledger keeps of a value."""
    return None if value is None else sha256(value).digest()


class Ledger:
    """
    The record of one storm.  Any thread may add to it, and a contradiction raises `ViolationError`.

    Attributes:
        revision: The newest revision of an acknowledged write.
        states: What `observe` has collected.
        kept_leases: The leases that must exist at the end.
        revoked_leases: Those that must not.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.states: list[State] = []
        self.kept_leases: set[int] = set()
        self.revoked_leases: set[int] = set()
        self._lock = Lock()
        self._writes: dict[bytes, dict[int, Version]] = {}
        """The writes that responses and watches have reported, by key and revision."""
        self._in_doubt: Counter[tuple[bytes, bytes | None]] = Counter()
        """The key and digest of each write without a response, which may take effect at any time."""
        self._shared_versions: dict[Version, Version] = {}
        """Thousands of states have most versions in common, and would take gigabytes with their own."""
        self._hashes: dict[tuple[int, int], tuple[str, int]] = {}

    def on_sending(self, changes: Changes) -> None:
        """Allow changes to take effect from now on."""
        with self._lock:
            self._in_doubt.update((key, digest_of(value)) for key, value in changes.items())

    def on_acknowledged(self, changes: Changes, revision: int, absent_keys: Collection[bytes] = ()) -> None:
        """Record the response to changes.  The deletion of the ``absent_keys`` had no effect."""
        for key, value in changes.items():
            if key not in absent_keys:
                self.record_write("a response", key, revision, value)
        with self._lock:
            self._in_doubt.subtract((key, digest_of(value)) for key, value in changes.items())
            self.revision = max(self.revision, revision)

    def record_write(self, source: str, key: bytes, revision: int, value: bytes | None) -> None:
        """Record a write, which must agree with every other report of it."""
        version = Version(key, revision, digest_of(value))
        with self._lock:
            known = self._writes.setdefault(key, {}).setdefault(revision, version)
        if known != version:
            raise ViolationError(f"{source} contradicts the write of {key!r} at revision {revision}")

    def record_hash(self, name: str, revision: int, compact_revision: int, value: int) -> None:
        """Record a member's hash, which must equal every other one of the same history."""
        with self._lock:
            first_name, first = self._hashes.setdefault((revision, compact_revision), (name, value))
        if first != value:
            raise ViolationError(f"the hashes of {first_name} and {name} differ at revision {revision}")

    def observe(self, source: str, revision: int, kvs: Iterable[KeyValue]) -> None:
        """Collect all keys at a revision, for `verify_states`."""
        versions = [Version(kv.key, kv.mod_revision, digest_of(kv.value)) for kv in kvs]
        with self._lock:
            shared = tuple(self._shared_versions.setdefault(version, version) for version in versions)
            self.states.append(State(source, revision, shared))

    def verify_leases(self, source: str, listed: set[int], attached: set[int]) -> None:
        """Verify the leases that a member lists, and those that its keys are attached to."""
        if lost := self.kept_leases - listed:
            raise ViolationError(f"{source} lacks the lease {min(lost):x}")
        if revived := self.revoked_leases & (listed | attached):
            raise ViolationError(f"{source} has the revoked lease {min(revived):x}")

    def verify_states(self) -> None:
        """Verify that each state has the last write of every key.  No job may be running."""
        revisions_by_key = {key: sorted(writes) for key, writes in self._writes.items()}
        for state in self.states:
            found_by_key = {version.key: version for version in state.versions}
            for key in revisions_by_key.keys() | found_by_key.keys():
                revisions = revisions_by_key.get(key, [])
                position = bisect(revisions, state.revision)
                last = self._writes[key][revisions[position - 1]] if position else Version(key, 0, None)
                found = found_by_key.get(key)
                if not self._is_possible(found, last, state.revision):
                    shown = f"has {key!r} of revision {found.revision}" if found else f"lacks {key!r}"
                    raise ViolationError(
                        f"{state.source} {shown} at revision {state.revision}, "
                        f"but the last write of that key is at {last.revision}"
                    )

    def _is_possible(self, found: Version | None, last: Version, revision: int) -> bool:
        """Return whether a key shows its last known write, or a later one that got no response."""
        if found is None:
            return last.digest is None or self._in_doubt[last.key, None] > 0
        is_later = last.revision < found.revision <= revision
        return found == last or (is_later and self._in_doubt[found.key, found.digest] > 0)
