// Planning and executing guarded writes, by the same rules as `twistedetcdctl revert` and `undo`.
//
// Records and keys are as the gateway sends them, in base64.  A write is {key, before, after}.

import { compareAndSwap } from "./api.js";

const BATCH_WRITES_MAX = 128, BATCH_BYTES_MAX = 1e6;
const CAUSED_BY_ONE_KEY = /too many operations|too large|larger than max|permission denied/i;
export const sizeOf = (key, record) => 2 * key.length + (record?.value?.length ?? 0);

/**
 * Sort the keys that differ between `now` and `target`, both Maps of records by key, into lists of writes.
 *
 * Only `keys` are considered, if given.  A key is a conflict if it was modified after `unchangedSince` or is in
 * the Set `deletedSince`.  The Map `unchangedSinceByKey` gives keys a revision of their own instead.
 * `leases` is the Set of the target's leases that still exist.
 */
export function makePlan(states, includeLeased) {
  const { target, now, leases, keys, unchangedSince = Infinity, unchangedSinceByKey = new Map(), deletedSince = new Set() } = states;
  const plan = { deletes: [], puts: [], leased: [], conflicts: [], expired: [] };
  function listFor({ key, before, after }) {
    if (before?.lease && !includeLeased) return plan.leased;
    const since = unchangedSinceByKey.get(key) ?? unchangedSince;
    if (before ? Number(before.mod_revision) > since : deletedSince.has(key)) return plan.conflicts;
    if (after?.lease && !leases.has(after.lease)) return plan.expired;
    return after ? plan.puts : plan.deletes;
  }
  for (const key of Array.from(new Set(keys ?? [...target.keys(), ...now.keys()]), atob).sort().map(btoa)) {
    const before = now.get(key), after = target.get(key), write = { key, before, after };
    const isSame = before && after ? before.value === after.value && before.lease === after.lease : before === after;
    if (!isSame) listFor(write).push(write);
  }
  return { ...plan, reattached: plan.puts.filter(({ after }) => after.lease) };
}

/** Split a plan into transactions.  Deletions come first, so a lock's holder is gone before another is restored. */
export function inBatches({ deletes, puts }) {
  const batches = [];
  let bytes = Infinity;
  for (const write of [...deletes, ...puts]) {
    const size = sizeOf(write.key, write.after);
    if (bytes + size > BATCH_BYTES_MAX || batches.at(-1).length === BATCH_WRITES_MAX) {
      batches.push([]);
      bytes = 0;
    }
    batches.at(-1).push(write);
    bytes += size;
  }
  return batches;
}

/**
 * Write a batch atomically.  If it is rejected, halve it until the keys at fault are isolated in `result`.
 *
 * `result.written` gets each applied write with its `revision`, and `result.unconfirmed` the writes whose response was lost.
 */
export async function writeBatch(batch, result) {
  let skipped = result.conflicts, reason;
  try {
    const revision = await compareAndSwap(batch);
    if (revision) {
      result.written.push(...batch.map((write) => ({ ...write, revision })));
      return;
    }
  } catch (error) {
    if (error.isTransient) result.unconfirmed = batch;
    if (/lease not found/.test(error.message)) skipped = result.expired;
    else if (error.status === 413 || CAUSED_BY_ONE_KEY.test(error.message)) [skipped, reason] = [result.failed, error.message];
    else throw error;
  }
  if (batch.length === 1) return skipped.push({ ...batch[0], reason });
  await writeBatch(batch.slice(0, batch.length >> 1), result);
  await writeBatch(batch.slice(batch.length >> 1), result);
}
