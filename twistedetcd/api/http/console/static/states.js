// Reads the states that makePlan() compares, for a revert, an undo or a deletion.

import { call, pages, rangeOf } from "./api.js";
import { fromBase64, int } from "./format.js";
import { sizeOf } from "./plan.js";

const KEYS_MAX = 20000, BYTES_MAX = 100e6;
const PARALLEL_CALLS = 32;

function checkSize(keys, bytes, command) {
  if (keys > KEYS_MAX || bytes > BYTES_MAX) throw new Error(`This is too large for the console. Use ${command}.`);
}

/** Return a Map of the records in a range. */
async function scan(request, command, signal) {
  const records = new Map();
  let bytes = 0;
  for await (const { kvs, remaining } of pages(request, signal)) {
    for (const record of kvs) bytes += sizeOf(record.key, record);
    checkSize(records.size + remaining, bytes, command);
    for (const record of kvs) records.set(record.key, record);
  }
  return records;
}

/** Return the Set of the items for which test() resolves to true. */
async function select(items, test) {
  const selected = new Set();
  for (let at = 0; at < items.length; at += PARALLEL_CALLS) {
    await Promise.all(items.slice(at, at + PARALLEL_CALLS).map(async (item) => (await test(item)) && selected.add(item)));
  }
  return selected;
}

function existingLeases(target, signal) {
  const ids = new Set(Array.from(target.values(), (record) => record.lease).filter(Boolean));
  return select([...ids], async (ID) => (await call("lease/timetolive", { ID }, signal)).TTL !== "-1");
}

export async function readRevert(range, revision, signal) {
  const [target, now] = await Promise.all([revision, 0].map((at) => scan({ ...range, revision: at }, "twistedetcdctl revert", signal)));
  return { target, now, leases: await existingLeases(target, signal) };
}

export const readDeletion = async (range, signal) => ({ target: new Map(), now: await scan(range, "etcdctl del --prefix", signal) });

/** Return a Map of the records of some keys at a revision. */
async function readKeys(keys, revision, signal) {
  const records = new Map();
  for (let at = 0, limit = 64, bytes = 0; at < keys.length; ) {
    const success = keys.slice(at, at + limit).map((key) => ({ request_range: { key, revision } }));
    try {
      const { responses } = await call("kv/txn", { success }, signal);
      for (const record of responses.flatMap((response) => response.response_range.kvs ?? [])) {
        records.set(record.key, record);
        bytes += sizeOf(record.key, record);
      }
      at += limit;
    } catch (error) {
      if (limit === 1 || !/too many operations|too large/i.test(error.message)) throw error;
      limit >>= 1;
    }
    checkSize(0, bytes, "twistedetcdctl undo");
  }
  return records;
}

/** Find the keys that a revision put and deleted.  A watch would list them, but proxies often buffer its response. */
async function changedKeys(change, range, signal) {
  async function names(request) {
    const { kvs = [] } = await call("kv/range", { ...range, keys_only: true, revision: change.revision, ...request }, signal);
    return kvs.map((record) => record.key);
  }
  const put = change.puts ? await names({ min_mod_revision: change.revision }) : [], deleted = [];
  if (!change.deletes) return { put, deleted };
  for await (const { kvs } of pages({ ...range, keys_only: true, revision: change.revision - 1 }, signal)) {
    const survivors = new Set(await names({ key: kvs[0].key, range_end: btoa(`${fromBase64(kvs.at(-1).key)}\0`) }));
    deleted.push(...kvs.map((record) => record.key).filter((key) => !survivors.has(key)));
    if (deleted.length >= int(change.deletes)) break;
  }
  return { put, deleted };
}

/** Return the Set of those `keys`, all under `prefix`, that were created and deleted again after a revision. */
async function deletedAgain(keys, prefix, revision, signal) {
  if (!keys.length) return new Set();
  const { changes = [], next } = await call("inspect/changes", { key: prefix, is_prefix: true, limit: 1000 }, signal);
  const later = changes.filter((change) => change.deletes && int(change.revision) > revision).map(({ kv }) => fromBase64(kv?.key));
  const suspects = int(next) > revision ? keys : keys.filter((key) => later.some((common) => fromBase64(key).startsWith(common)));
  return select(suspects, async (key) => int((await call("inspect/changes", { key, limit: 1 }, signal)).changes?.[0].revision) > revision);
}

async function canReadAllKeys(signal) {
  try {
    return Boolean(await call("kv/range", { ...rangeOf("", true), count_only: true }, signal));
  } catch (error) {
    if (error.status !== 403) throw error;
    return false;
  }
}

/** Read the keys that a revision changed, under any prefix.  `isPartial` is true if the user may not see them all. */
export async function readUndo(revision, signal) {
  const [change] = (await call("inspect/changes", { is_prefix: true, revision, limit: 1 }, signal)).changes ?? [];
  if (int(change?.revision) !== revision) throw new Error(`Revision ${revision} is no longer in the history.`);
  const total = int(change.puts) + int(change.deletes);
  checkSize(total, 0, "twistedetcdctl undo");
  const { put, deleted } = await changedKeys(change, rangeOf(fromBase64(change.kv?.key), total > 1), signal);
  const keys = [...put, ...deleted];
  const [target, now] = await Promise.all([revision - 1, 0].map((at) => readKeys(keys, at, signal)));
  const isMissing = (key) => !now.has(key);
  const deletedSince = new Set([...put.filter(isMissing), ...(await deletedAgain(deleted.filter(isMissing), change.kv?.key, revision, signal))]);
  const [leases, isComplete] = await Promise.all([existingLeases(target, signal), canReadAllKeys(signal)]);
  return { target, now, leases, keys, unchangedSince: revision, deletedSince, isPartial: !isComplete };
}

/**
 * Read the keys that a plan has written, given the result of writeBatch().
 *
 * The target is the records that the plan replaced, so it needs no history and leaves other clients' writes alone.
 */
export async function readUndoOfPlan({ written, unconfirmed }, signal) {
  const writes = [...written, ...unconfirmed], keys = writes.map(({ key }) => key);
  const target = new Map(writes.filter(({ before }) => before).map(({ key, before }) => [key, before]));
  // An unconfirmed write has no revision, so any record but the one that it was to replace is a conflict.
  const unchangedSinceByKey = new Map(writes.map(({ key, before, revision }) => [key, revision ?? int(before?.mod_revision)]));
  const now = await readKeys(keys, 0, signal), missing = written.filter(({ key }) => !now.has(key));
  const put = missing.filter(({ after }) => after).map(({ key }) => key);
  const deleted = missing.filter(({ after }) => !after).map(({ key }) => key);
  const deletedSince = new Set([...put, ...(await deletedAgain(deleted, "", written.at(-1).revision, signal))]);
  return { target, now, leases: await existingLeases(target, signal), keys, unchangedSinceByKey, deletedSince };
}
