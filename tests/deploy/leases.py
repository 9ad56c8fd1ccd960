"""A lease that nobody renews, to see that it runs down through a rolling restart."""

import json
import time
from collections.abc import Callable
from unittest import TestCase

from tests.deploy.sandbox import eventually

TTL_SECONDS = 600
AGE_SECONDS = 20
"""More than the hand-overs of a rolling restart add, so that a reset of the TTL cannot go unnoticed."""


def assert_lease_runs_down(case: TestCase, etcdctl: Callable[..., str], restart: Callable[[], None]) -> None:
    """Check that a lease is neither reset nor shortened while all members restart, one at a time."""
    granted_at = time.monotonic()
    lease_id = f"{json.loads(etcdctl('lease', 'grant', str(TTL_SECONDS), '--write-out=json'))['ID']:x}"

    def read_lease() -> dict[str, int]:
        return json.loads(etcdctl("lease", "timetolive", lease_id, "--write-out=json"))

    eventually(lambda: read_lease()["ttl"] <= TTL_SECONDS - AGE_SECONDS, "the lease to age")
    before = read_lease()
    restarted_at = time.monotonic()
    restart()
    restart_seconds = time.monotonic() - restarted_at
    after = read_lease()
    case.assertGreater(after["raft_term"], before["raft_term"])
    # A reset at any time during the restart would leave at least this much.
    case.assertLess(after["ttl"], TTL_SECONDS - restart_seconds)
    case.assertGreaterEqual(after["ttl"] + 1, granted_at + TTL_SECONDS - time.monotonic())
    etcdctl("lease", "revoke", lease_id)
