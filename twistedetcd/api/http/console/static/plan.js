// Planning and executing guarded writes, by the same rules as `twistedetcdctl revert` and `undo`.
//
// Records and keys are as the gateway sends them, in base64.  A write is {key, before, after}.

import { compareAndSwap } from "./api.js";

const BATCH_WRITES_MAX = 128, BATCH_BYTES_MAX = 1e6;
const CAUSED_BY_ONE_KEY = /too many operations|too large|larger than max|permission denied/i;
const decodedLength = (base64 = "") => Math.floor((base64.replace(/=+$/, "").length * 3) / 4);
export const sizeOf = (key, record) => 2 * decodedLength(key) + decodedLength(record?.value);

/** Return whether two records have the same value and lease, or are both absent. */
export const isSame = (one, other) => (one && other ? (one.value ?? "") === (other.value ?? "") && one.lease === other.lease : !one && !other);

/** Return whether a record shows that a write's unanswered transaction has arrived.  If a repetition was applied, only a new key does. */
export const hasArrived = ({ after, revision }, record) => isSame(record, after) && (!revision || Number(record.create_revision) > revision);

/**
 * Sort the keys that differ between `now` and `target`, both Maps of records by key, into lists of writes.
 *
 * Only `keys` are considered, if given.  A key is a conflict if it was modified after `unchangedSince` or is in
 * the Set `deletedSince`.  The Map `unchangedSinceByKey` gives keys a revision of their own instead.
 * `leases` is the Set of the target's leases that still exist.
 */
export function makePlan(states, includeLeased) {
  const { target, now, leases, keys, unchangedSince, unchangedSinceByKey = new Map(), deletedSince = new Set() } = states;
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
    if (!isSame(before, after)) listFor(write).push(write);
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
 * Makes the writes of a plan, and knows what became of each key.  After an error, replan() lets it continue.
 *
 * The outcome of a key is one of:
 *
 *   deletes, puts               The write has not been made.
 *   unconfirmed                 The write was sent and may have been applied, or may yet be.
 *   written                     The write was applied, at its `revision` at the latest.
 *   leased, conflicts, expired  The key is skipped, as in a plan.
 *   failed                      The member refused the key, for its `reason`.
 */
export class Execution {
  #writeByKey = new Map();
  /**
   * The keys of the transactions that only create keys, and got no response.
   *
   * A repetition defeats any other transaction for good.  One that requires absent keys succeeds again once they are deleted.
   * No read proves that it has arrived, because the command for the unwritten keys makes the same writes.
   */
  #lateCreations = new Set();
  /** A revision shortly before the first write. */
  startRevision;
  /** The writes that another client had replaced at the last review(). */
  overwritten = [];
  /** The puts that replan() dropped, because a command or another client had made them. */
  putElsewhere = [];

  constructor(plan) {
    this.#adopt(plan);
  }

  /** Return the writes that have one of the outcomes, in key order. */
  list(...outcomes) {
    const writes = [...this.#writeByKey.values()].filter(({ outcome }) => outcomes.includes(outcome));
    return writes.sort((one, other) => (atob(one.key) < atob(other.key) ? -1 : 1));
  }

  /** Return the applied writes that an unanswered transaction can make again, after their keys are deleted. */
  listRepeatable() {
    return this.list("written").filter(({ key }) => this.#lateCreations.has(key));
  }

  /** Count the writes of unanswered transactions as written if the records `now`, read at `revision`, show their effect. */
  confirm(now, revision) {
    for (const write of [...this.list("unconfirmed"), ...this.listRepeatable()]) {
      if (hasArrived(write, now.get(write.key))) this.#setWritten(write, now.get(write.key), revision);
    }
  }

  /** Replace the plan with that of newly read states, and return the batches that are left to write. */
  replan(states, includeLeased) {
    this.startRevision ??= states.revision;
    this.overwritten = [];
    this.confirm(states.now, states.revision);
    this.putElsewhere = this.putElsewhere.concat(this.list("puts").filter(({ key, after }) => isSame(states.now.get(key), after)));
    for (const { key } of this.list("deletes", "puts", "leased", "conflicts", "expired", "failed")) this.#writeByKey.delete(key);
    const plan = makePlan(states, includeLeased);
    this.#adopt(plan);
    this.putElsewhere = this.putElsewhere.filter(({ key }) => this.#outcomeOf(key) !== "puts");
    // A key that was written is not written again, even if another client has since put it back.
    const pending = (writes) => writes.filter(({ key }) => this.#outcomeOf(key) !== "written");
    return inBatches({ deletes: pending(plan.deletes), puts: pending(plan.puts) });
  }

  /** After the last write, take account of what other clients have changed meanwhile, in the plan or outside it. */
  review(states, includeLeased) {
    this.overwritten = this.list("written").filter(({ key, after }) => !isSame(states.now.get(key), after));
    const { leased, conflicts, expired, deletes, puts } = makePlan(states, includeLeased);
    // A key without an outcome equalled its target before the first write.
    const isNew = ({ key }) => !this.#writeByKey.has(key);
    for (const write of leased.filter(isNew)) this.#set(write, "leased");
    for (const write of [...conflicts, ...expired, ...deletes, ...puts].filter(isNew)) this.#set(write, "conflicts");
  }

  /** Write a batch atomically.  If keys in it have changed or are refused, write the others without them. */
  async write(batch, signal) {
    let response;
    try {
      response = await compareAndSwap(batch, signal);
    } catch (error) {
      if (error.isOutcomeUnknown) {
        for (const write of batch) this.#set(write, "unconfirmed");
        if (!batch.some(({ before }) => before)) for (const { key } of batch) this.#lateCreations.add(key);
        throw error;
      }
      const isExpired = /lease not found/.test(error.message);
      if (!isExpired && error.status !== 413 && !CAUSED_BY_ONE_KEY.test(error.message)) throw error;
      if (batch.length === 1) return isExpired ? this.#set(batch[0], "expired") : this.#set({ ...batch[0], reason: error.message }, "failed");
      await this.write(batch.slice(0, batch.length >> 1), signal);
      return this.write(batch.slice(batch.length >> 1), signal);
    }
    const { revision, found } = response;
    if (!found) {
      for (const write of batch) this.#set({ ...write, revision }, "written");
      return;
    }
    const isUnchanged = ({ key, before }) => found.get(key)?.mod_revision === before?.mod_revision;
    const unchanged = batch.filter(isUnchanged);
    for (const write of batch.filter((one) => !isUnchanged(one))) {
      // A browser repeats a request by itself if a reused connection closes.  The first copy has then changed every key.
      const mayBeOurs = !unchanged.length || this.#outcomeOf(write.key) === "unconfirmed";
      if (mayBeOurs && isSame(found.get(write.key), write.after)) this.#setWritten(write, found.get(write.key), revision);
      else this.#set(write, "conflicts");
    }
    if (unchanged.length) await this.write(unchanged, signal);
  }

  #adopt(plan) {
    for (const outcome of ["deletes", "puts"]) {
      for (const write of plan[outcome]) if (!this.#writeByKey.has(write.key)) this.#set(write, outcome);
    }
    for (const outcome of ["leased", "conflicts", "expired"]) {
      for (const write of plan[outcome]) if (this.#outcomeOf(write.key) !== "written") this.#set(write, outcome);
    }
  }

  #outcomeOf(key) {
    return this.#writeByKey.get(key)?.outcome;
  }

  #set(write, outcome) {
    this.#writeByKey.set(write.key, { ...write, outcome });
  }

  /** A deletion leaves no record, so the revision at which it was noticed stands in for its own. */
  #setWritten(write, record, noticedAt) {
    this.#set({ ...write, revision: Number(record?.mod_revision ?? noticedAt) }, "written");
  }
}
