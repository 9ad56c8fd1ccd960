"""``--timeout``: waiting for another process to release a database."""

import time
from collections.abc import Callable
from math import inf

from twistedetcd.errors import MemberError

COMMANDS_THAT_WAIT = ("defrag", "hashkv", "migrate")
"""The commands that wait in etcdutl.  Each takes its lock before any change, so it can be repeated."""
RETRY_SECONDS = 0.1


def retry_while_locked[Result](
    run: Callable[[], Result], timeout_seconds: float, print_notice: Callable[[str], None]
) -> Result:
    """
    Return the result of ``run``, calling it again while it fails because a file is locked.

    Raises:
        MemberError: The lock is still held after ``timeout_seconds``, which is unlimited unless positive.
    """
    deadline = time.monotonic() + timeout_seconds if timeout_seconds > 0 else inf
    has_waited = False
    while True:
        try:
            return run()
        except MemberError as error:
            remaining_seconds = deadline - time.monotonic()
            if remaining_seconds <= 0 or not _is_caused_by_lock(error):
                raise
            if not has_waited:
                print_notice(f"Waiting for a lock (see --timeout): {error}")
                has_waited = True
        time.sleep(min(RETRY_SECONDS, remaining_seconds))


def _is_caused_by_lock(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, BlockingIOError) or _is_caused_by_lock(error.__cause__))
