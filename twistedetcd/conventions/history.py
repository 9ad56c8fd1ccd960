"""
The history that a data directory belongs to.

A history begins when a cluster is formed, restored or recovered.  Member and cluster IDs do not tell two
histories apart, because a restore or a recovery can keep them.  The record is local to each member, and a
missing one proves nothing: etcd and earlier releases write none.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from enum import StrEnum
from typing import NamedTuple

ANCESTORS_MAX = 64
ORIGIN_PATTERN = re.compile("[a-z]{1,16}-[0-9a-f]{16,64}")


class Beginning(StrEnum):
    """How a history began.  It is the first part of its origin."""

    FORMED = "formed"
    RESTORED = "restored"
    RECOVERED = "recovered"


class History(NamedTuple):
    """The content of ``member/history``."""

    cluster_id: int
    origin: str = ""
    """Equal on all members of a history, such as ``restored-3fa4...``; empty if it is unknown."""
    is_new: bool = False
    """Whether this directory was restored or recovered, and has not looked for rivals since."""
    ancestor_ids: tuple[str, ...] = ()
    """The IDs of the histories that this one is known to replace, the latest first."""
    is_automatic: bool = False
    """Whether ``--restore-if-empty`` began it."""
    first_revision: int = 0
    """The revision at which a restored history began; 0 if it is unknown."""

    @property
    def id(self) -> str:
        """Names the history in a backup target; empty if it is unknown."""
        return self.origin


def new_history(cluster_id: int, beginning: Beginning, randrange: Callable[[int], int]) -> History:
    """Return a history that one member begins; ``randrange`` behaves like `random.randrange`."""
    return History(cluster_id, f"{beginning}-{randrange(1 << 64):016x}", is_new=True)


def is_fork(origin: str) -> bool:
    """Return whether a history is known to have begun with the data of another."""
    return bool(origin) and not origin.startswith(Beginning.FORMED)
