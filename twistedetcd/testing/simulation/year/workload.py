"""The requests of a simulated year, whose data has the shapes that leave pages partly full."""

from collections.abc import Iterator, Sequence
from random import Random

from google.protobuf.message import Message

from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, LeaseGrantRequest, PutRequest, TxnRequest
from twistedetcd.server.member import EtcdServer
from twistedetcd.testing.simulation.pages import PageLayout, PageUsage

STATUS_VALUE_BYTES = range(0, 3000, 250)
TENANTS, TENANT_KEYS_PER_DAY, TENANT_VALUE_BYTES = 4, 28, 160
MEAN_DAYS_BETWEEN_TENANT_DELETIONS, MEAN_DAYS_BETWEEN_LOCK_STORMS = 12, 4
LOCKS_PER_STORM = 200
GROWTH_SHARE_MAX = 0.8
"""Tenants write while live data takes less of the quota on every member. It then peaks near 85%."""


def measure_live_bytes(member: EtcdServer, layouts: Sequence[PageLayout]) -> int:
    """Return the most that the existing keys would take after a compaction and a defragmentation."""
    records, _ = member.store.range_current(b"", b"", 0)
    keyed = {b"%017d" % number: record for number, record in enumerate(records)}
    usages = [PageUsage(layout) for layout in layouts]
    for usage in usages:
        usage.write(keyed)
    return max(usage.used_bytes for usage in usages)


def choose_write(random: Random, lease_seconds: int) -> Message:
    """Overwrite a key, mostly; or delete it, or grant a lease."""
    size, kind = random.choice(STATUS_VALUE_BYTES), random.random()
    key = b"status/%d" % size
    if kind < 0.05:
        return DeleteRangeRequest(key=key)
    if kind < 0.1:
        return LeaseGrantRequest(TTL=lease_seconds)
    return PutRequest(key=key, value=random.randbytes(size))


def choose_daily_writes(random: Random, day: int, live_share: float) -> Iterator[Message]:
    """Let the tenants write into the same pages, delete one of them, or create and delete many locks."""
    if random.random() < 1 / MEAN_DAYS_BETWEEN_TENANT_DELETIONS:
        prefix = b"tenant%d" % random.randrange(TENANTS)
        yield DeleteRangeRequest(key=prefix + b"/", range_end=prefix + b"0")
    elif live_share < GROWTH_SHARE_MAX:
        keys = [b"tenant%d/%03d/%02d" % (n % TENANTS, day, n) for n in range(TENANT_KEYS_PER_DAY)]
        yield put_all(keys, bytes(TENANT_VALUE_BYTES))
    if live_share < GROWTH_SHARE_MAX / 2 and random.random() < 1 / MEAN_DAYS_BETWEEN_LOCK_STORMS:
        for first in range(0, LOCKS_PER_STORM, 100):
            yield put_all([b"lock/%03d/%03d" % (day, n) for n in range(first, first + 100)], b"")
    else:
        yield DeleteRangeRequest(key=b"lock/", range_end=b"lock0")


def put_all(keys: Sequence[bytes], value: bytes) -> TxnRequest:
    """Return a transaction that gives the keys one value."""
    request = TxnRequest()
    for key in keys:
        request.success.add(request_put=PutRequest(key=key, value=value))
    return request
