"""The checks that need no knowledge of earlier writes.  Each raises `ViolationError`."""

import json
from collections.abc import Iterable, Mapping
from hashlib import sha256

from twistedetcd.pb import rpc_pb2 as pb

HANG_SECONDS = 45
"""Several times what the longest pause of a member and an election take together."""
DIGEST_BYTES = sha256().digest_size
ESSENTIAL_JOBS = "put", "compact", "defragment"
"""These succeed many times even in a short storm.  Without them, it would pass and prove nothing."""
FORBIDDEN_WARNING_KINDS = "damage", "divergence"
"""No job or fault of the storm damages a store, or makes the members' data differ."""


class ViolationError(AssertionError):
    """A member has broken a guarantee."""


def check_revision(source: str, revision: int, revision_min: int) -> None:
    """Check that a read or a snapshot includes a revision that was reported before it began."""
    if revision < revision_min:
        raise ViolationError(f"{source} is at revision {revision}, although {revision_min} was reported")


def check_watch_response(source: str, response: pb.WatchResponse, next_revision: int) -> int:
    """Check that a watch of all keys skips and repeats no revision, and return the next one."""
    if response.canceled and response.compact_revision <= next_revision:
        raise ViolationError(
            f"{source} was canceled at revision {next_revision}, which is not compacted: "
            f"{response.cancel_reason}"
        )
    previous = None
    for event in response.events:
        revision = event.kv.mod_revision
        if revision == previous:  # A transaction has several events.
            continue
        if revision != next_revision:
            raise ViolationError(f"{source} sent revision {revision} instead of {next_revision}")
        previous = revision
        next_revision += 1
    return next_revision


def check_digest(source: str, snapshot: bytes) -> None:
    """Check that a snapshot ends with the digest of its content."""
    if sha256(snapshot[:-DIGEST_BYTES]).digest() != snapshot[-DIGEST_BYTES:]:
        raise ViolationError(f"{source} has a wrong digest")


def check_alarms(alarms: Iterable[pb.AlarmMember]) -> None:
    """Check that the members' own comparisons have found no difference.  ``NOSPACE`` is expected."""
    for alarm in alarms:
        if alarm.alarm == pb.CORRUPT:
            raise ViolationError(f"member {alarm.memberID:x} has the alarm CORRUPT")


def check_failed_call(description: str, seconds: float) -> None:
    """Check that a call did not hang.  Any other failure may be due to a fault or to another job."""
    if seconds >= HANG_SECONDS:
        raise ViolationError(f"{description} hung for {HANG_SECONDS} s")


def check_exit(name: str, status: int | None, sent_signal: int | None, log: str) -> None:
    """Check that a process runs, which is the status `None`, or has ended by the signal that was sent."""
    expected = None if sent_signal is None else -sent_signal
    if status != expected:
        lines = log.splitlines() or [""]
        causes = [line for line in lines if '"fatal"' in line] or lines
        raise ViolationError(f"{name} ended with status {status}: {causes[-1]}")


def check_log(name: str, log: str) -> None:
    """Check that a member has logged no traceback, fatal error or forbidden warning, and nothing but JSON."""
    for line in log.splitlines():
        try:
            entry = json.loads(line)
        except ValueError:
            raise ViolationError(f"{name} printed {line}") from None
        is_fatal = entry["level"] in ("panic", "fatal")
        if is_fatal or "Traceback" in line or entry.get("warning-kind") in FORBIDDEN_WARNING_KINDS:
            raise ViolationError(f"{name} logged {line}")


def check_progress(successes_by_job: Mapping[str, int]) -> None:
    """Check that each of the `ESSENTIAL_JOBS` has succeeded, unless it was left out."""
    for job in ESSENTIAL_JOBS:
        if successes_by_job.get(job) == 0:
            raise ViolationError(f"the job {job} never succeeded")
