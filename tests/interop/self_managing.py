"""What the tests of self-managing member processes share."""

import contextlib

from tests.interop.servers import wait_until
from twistedetcd.errors import EtcdError

AUTO = "--initial-cluster-state=auto"
HEALING_SECONDS_MAX = 120.0


def eventually(condition, what):
    """Wait for a condition, which may fail while the cluster changes."""

    def holds():
        with contextlib.suppress(EtcdError):
            return condition()

    wait_until(holds, what, seconds_max=HEALING_SECONDS_MAX)
