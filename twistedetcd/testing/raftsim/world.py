"""State shared by all members of a Raft simulation, and transcript formatting."""

from collections import Counter
from random import Random

from twistedetcd.raft.types import Message, Ready
from twistedetcd.testing.raftsim.disk import Disk
from twistedetcd.testing.raftsim.history import RaftHistory
from twistedetcd.testing.raftsim.network import Network
from twistedetcd.testing.raftsim.profile import SimulationProfile
from twistedetcd.testing.raftsim.transcript import Transcript

COVERAGE_COUNTER_NAMES = (
    "elections",
    "leaders",
    "conf changes applied",
    "joint configurations entered",
    "joint configurations left",
    "snapshots installed",
    "transfers",
    "reads answered",
    "crashes with loss",
    "truncations",
)
"""The events that a useful simulation must exercise, counted in `SharedState.coverage`."""


class SharedState:
    """
    The state shared by all members of a simulation.

    Attributes:
        random: The run's only source of randomness.
        profile: The run's settings and fault rates.
        network: The network between the members.
        history: The record used for cluster-wide checks.
        disks: Each member's disk, by member ID.
        coverage: How often each of `COVERAGE_COUNTER_NAMES` happened.
        transcript: The event log, or ``None`` if not recording.
    """

    def __init__(
        self, random: Random, profile: SimulationProfile, history: RaftHistory, transcript: Transcript | None
    ) -> None:
        self.random, self.profile, self.history, self.transcript = random, profile, history, transcript
        self.network = Network(random, profile)
        self.disks: dict[int, Disk] = {}
        self.coverage: Counter[str] = Counter()


def format_ready(ready: Ready) -> str:
    """Format a Ready on one line, omitting its messages, which are logged when sent."""
    words = [f"Ready: {ready.hard_state or 'no state'}, must sync {ready.must_sync}"]
    words += [str(ready.soft_state)] if ready.soft_state is not None else []
    words += [f"snapshot {ready.snapshot.index}/{ready.snapshot.term}"] if ready.snapshot is not None else []
    for name, entries in (("entries", ready.entries), ("committed", ready.committed)):
        words += [f"{name} {entries[0].index}/{entries[0].term}..{entries[-1].index}"] if entries else []
    return ", ".join(words)


def format_message(message: Message) -> str:
    """Format a Raft message on one line, omitting empty fields."""
    words = [f"{message.type.name} {message.sender}->{message.to} term {message.term}"]
    for name in ("log_term", "index", "commit", "reject", "reject_hint", "context"):
        value = getattr(message, name)
        words += [f"{name} {value!r}"] if value else []
    if message.entries:
        first, last = message.entries[0], message.entries[-1]
        words.append(f"entries {first.index}/{first.term}..{last.index}/{last.term}")
    if message.snapshot is not None:
        words.append(f"snapshot {message.snapshot.index}/{message.snapshot.term}")
    return " ".join(words)
