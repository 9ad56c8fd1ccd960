"""Restores an earlier state of a key range with new, guarded writes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from twistedetcd.client.admin import AdminClient
from twistedetcd.client.inspection.history import Difference, KeyHistory, Moment
from twistedetcd.errors import Code, EtcdError, LeaseNotFoundError, RequestTooLargeError, TooManyOpsError
from twistedetcd.pb.rpc_pb2 import Compare, LeaseTimeToLiveRequest, TxnRequest

# Within the defaults of --max-txn-ops and --max-request-bytes.
REVERT_TXN_WRITES_MAX = 128
REVERT_TXN_BYTES_MAX = 1_000_000


@dataclass
class RevertPlan:
    """
    The writes that restore an earlier state.

    Attributes:
        to: The revision to restore.
        unchanged_since: Keys that changed after this revision are not overwritten.
        writes: Each key to write, with its current record as ``before`` and the restored one as ``after``.
        conflicts: Keys that are skipped because they changed after ``unchanged_since``.
        expired: Keys that are skipped because their lease no longer exists.
    """

    to: int
    unchanged_since: int
    writes: list[Difference] = field(default_factory=list)
    conflicts: list[bytes] = field(default_factory=list)
    expired: list[bytes] = field(default_factory=list)

    @property
    def transactions(self) -> int:
        """The number of transactions needed if nothing conflicts and the server has the default limits."""
        return sum(1 for _ in _split_into_txn_batches(self.writes))


@dataclass
class RevertResult:
    """
    The outcome of a revert.

    Attributes:
        conflicts: Keys that were skipped because another client had modified them.
        expired: Keys that were skipped because their lease no longer exists.
        reverted: The number of keys that were put or deleted.
        transactions: The number of transactions that wrote them.
    """

    conflicts: list[bytes]
    expired: list[bytes]
    reverted: int = 0
    transactions: int = 0


async def build_revert_plan(history: KeyHistory, to: Moment, unchanged_since: int) -> RevertPlan:
    """Plan the writes that revert a key range to its state at ``to``, omitting keys that already match."""
    current, target, differences = await history.diff(None, to)
    plan = RevertPlan(target, unchanged_since or current)
    changed = set()
    if plan.unchanged_since != current:  # deleted keys have no mod revision to check
        changed = {
            difference.key for difference in (await history.diff(unchanged_since, current)).differences
        }
    is_alive = {0: True}
    for difference in differences:
        lease = difference.after.lease if difference.after else 0
        if lease not in is_alive:
            request = LeaseTimeToLiveRequest(ID=lease)
            response = await history.client.call("/etcdserverpb.Lease/LeaseTimeToLive", request)
            is_alive[lease] = response.TTL >= 0
        if difference.key in changed or (
            difference.before and difference.before.mod_revision > plan.unchanged_since
        ):
            plan.conflicts.append(difference.key)
        elif is_alive[lease]:
            plan.writes.append(difference)
        else:
            plan.expired.append(difference.key)
    return plan


async def apply_revert_plan(
    client: AdminClient, plan: RevertPlan, progress: Callable[[int], object] | None
) -> RevertResult:
    """Execute the writes of a revert plan, one batch at a time."""
    result, handled = RevertResult(list(plan.conflicts), list(plan.expired)), 0
    for batch in _split_into_txn_batches(plan.writes):
        await _write_revert_batch(client, batch, result)
        handled += len(batch)
        if progress is not None:
            progress(handled)
    return result


def _split_into_txn_batches(writes: list[Difference]) -> Iterator[list[Difference]]:
    batch: list[Difference] = []
    total = 0
    for write in writes:
        size = 2 * len(write.key) + (len(write.after.value) if write.after else 0)
        if batch and (len(batch) == REVERT_TXN_WRITES_MAX or total + size > REVERT_TXN_BYTES_MAX):
            yield batch
            batch, total = [], 0
        batch.append(write)
        total += size
    if batch:
        yield batch


async def _write_revert_batch(client: AdminClient, batch: list[Difference], result: RevertResult) -> None:
    """Write a batch atomically.  If it is rejected, halve it until the keys at fault are isolated."""
    request = TxnRequest()
    for key, before, after in batch:
        request.compare.add(key=key, target=Compare.MOD, mod_revision=before.mod_revision if before else 0)
        if after is None:
            request.success.add(request_delete_range={"key": key})
        else:
            request.success.add(request_put={"key": key, "value": after.value, "lease": after.lease})
    skipped = result.conflicts
    try:
        if (await client.call("/etcdserverpb.KV/Txn", request)).succeeded:
            result.reverted += len(batch)
            result.transactions += 1
            return
    except LeaseNotFoundError:
        skipped = result.expired
    except EtcdError as error:
        exceeds_grpc_limit = error.code is Code.RESOURCE_EXHAUSTED and "larger than max" in error.message
        is_too_large = exceeds_grpc_limit or isinstance(error, TooManyOpsError | RequestTooLargeError)
        if len(batch) == 1 or not is_too_large:
            raise
    if len(batch) == 1:
        skipped.append(batch[0].key)
    else:
        await _write_revert_batch(client, batch[: len(batch) // 2], result)
        await _write_revert_batch(client, batch[len(batch) // 2 :], result)
