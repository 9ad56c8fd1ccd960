"""The server flags that each seed chooses."""

from collections.abc import Mapping, Sequence
from random import Random

FlagChoices = Mapping[str, Sequence[str]]
"""
Candidate values of flags; each seed picks one value per flag.

An empty value leaves the flag unset. A value may be followed by further flags that belong with it.
"""

MEMBER_FLAG_CHOICES: FlagChoices = {
    "snapshot-count": ("20", "60", "200"),
    "snapshot-catchup-entries": ("1", "5", "20", "", "", ""),
    "max-wals": ("1", "2", "5"),
    "max-snapshots": ("1", "2", "5"),
    "compaction-batch-limit": ("3", "1000"),
    "watch-progress-notify-interval": ("1s", "10s"),
    "backend-batch-interval": ("10ms", "", "2s"),
    "backend-batch-limit": ("1", "10", "10000"),
    "pre-vote": ("true", "true", "false"),
    "feature-gates": ("LeaseCheckpoint=true", "LeaseCheckpoint=false"),
}

_FURTHER_GATES = "CompactHashCheck=true,InitialCorruptCheck=true,LeaseCheckpoint=true"
OPERATOR_FLAG_CHOICES: FlagChoices = {
    "quota-auto-compact": ("1s", "", ""),
    "quota-auto-disarm": ("true", "false", "", ""),
    "auto-compaction-retention": ("3s", "20 --auto-compaction-mode=revision", "", "", "", ""),
    "auto-defrag-threshold": ("20", "0", "", ""),
    "compaction-sleep-interval": ("100ms", "", ""),
    "checksum-verify-interval": ("5s", "", ""),
    "corrupt-check-time": ("5s", "", "", ""),
    "compact-hash-check-time": (f"5s --feature-gates={_FURTHER_GATES}", "", "", ""),
    "wal-dir": ("/wal", "", "", ""),
    "initial-election-tick-advance": ("false", "", "", ""),
    "slow-disk-leader-transfer": ("false", "", "", ""),
}
"""For members that do not manage themselves. The others have their own defaults, and lose whole volumes."""


def choose_flags(random: Random, choices: FlagChoices) -> list[str]:
    """Return one value of each flag, as command-line arguments."""
    chosen = {name: random.choice(values) for name, values in choices.items()}
    return " ".join(f"--{name}={value}" for name, value in chosen.items() if value).split()
