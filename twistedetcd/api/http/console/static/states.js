// Reads the states that makePlan() compares, for a revert, an undo or a deletion.
//
// States cover either a `range` or a list of `keys`, all under `prefix`.  Their records `now` were read by `revision`.

import { call, pages, rangeOf } from "./api.js";
import { fromBase64, int } from "./format.js";
import { sizeOf } from "./plan.js";

const KEYS_MAX = 20000, BYTES_MAX = 100e6;
const PARALLEL_CALLS = 32;

function checkSize(keys, bytes, command) {
  if (keys > KEYS_MAX || bytes > BYTES_MAX) throw new Error(`This is too large for the console. Use ${command}.`);
}

/** Return a Map of the records in a range, and the revision at which they were read. */
async function scan(request, command, signal) {
  const records = new Map();
  let bytes = 0, revision;
  for await (const page of pages(request, signal)) {
    for (const record of page.kvs) bytes += sizeOf(record.key, record);
    checkSize(records.size + page.remaining, bytes, command);
    for (const record of page.kvs) records.set(record.key, record);
    revision = Number(page.revision);
  }
  return { records, revision };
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

/** Read a key or a prefix for a revert to the revision `to`, or for its deletion if `to` is null. */
export async function readRange(key, isPrefix, to, signal) {
  const range = rangeOf(key, isPrefix), command = to === null ? "etcdctl del --prefix" : "twistedetcdctl revert";
  const target = to === null ? new Map() : (await scan({ ...range, revision: to }, command, signal)).records;
  const { records: now, revision } = await scan(range, command, signal);
  return { target, now, leases: await existingLeases(target, signal), range, command, prefix: btoa(key), revision, unchangedSince: revision };
}

/** Return a Map of the records of some keys at a revision, and the store's revision at the last read. */
async function readKeys(keys, revision, signal) {
  const records = new Map();
  let latest;
  for (let at = 0, limit = 64, bytes = 0; at < keys.length; ) {
    const success = keys.slice(at, at + limit).map((key) => ({ request_range: { key, revision } }));
    try {
      const { header, responses } = await call("kv/txn", { success }, signal);
      latest = Number(header.revision);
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
  return { records, revision: latest };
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
  const [{ records: target }, { records: now, revision: current }] = await Promise.all([revision - 1, 0].map((at) => readKeys(keys, at, signal)));
  const isMissing = (key) => !now.has(key);
  const deletedSince = new Set([...put.filter(isMissing), ...(await deletedAgain(deleted.filter(isMissing), change.kv?.key, revision, signal))]);
  const [leases, isComplete] = await Promise.all([existingLeases(target, signal), canReadAllKeys(signal)]);
  return { target, now, leases, keys, prefix: change.kv?.key, revision: current, unchangedSince: revision, deletedSince, isPartial: !isComplete };
}

/**
 * Read the keys that an Execution has written, or may have.
 *
 * The target is the records that the plan replaced, so it needs no history and leaves other clients' writes alone.
 */
export async function readUndoOfPlan(execution, signal) {
  const keys = execution.list("written", "unconfirmed").map(({ key }) => key);
  const { records: now, revision } = await readKeys(keys, 0, signal);
  execution.confirm(now, revision);
  const written = execution.list("written"), writes = execution.list("written", "unconfirmed");
  const target = new Map(writes.filter(({ before }) => before).map(({ key, before }) => [key, before]));
  // A write that is still unconfirmed has no revision, so any record but the one that it was to replace is a conflict.
  const unchangedSinceByKey = new Map(writes.map((write) => [write.key, write.revision ?? int(write.before?.mod_revision)]));
  const isMissing = ({ key }) => !now.has(key), last = Math.max(0, ...written.map((write) => write.revision));
  const put = writes.filter((write) => write.after && isMissing(write)).map(({ key }) => key);
  const deleted = written.filter((write) => !write.after && isMissing(write)).map(({ key }) => key);
  const deletedSince = new Set([...put, ...(await deletedAgain(deleted, "", last, signal))]);
  const leases = await existingLeases(target, signal), unconfirmed = execution.list("unconfirmed");
  return { target, now, leases, keys, prefix: "", revision, unchangedSinceByKey, deletedSince, unconfirmed };
}

/**
 * Read the current records of the states that a preview showed.
 *
 * Their plan has no write that the preview lacked: each key that has changed since is a conflict, as with
 * `revert --unchanged-since`.  The target is kept, so a compaction does no harm.
 */
export async function readAgain(shown, signal) {
  const { records: now, revision } = await (shown.range ? scan(shown.range, shown.command, signal) : readKeys(shown.keys, 0, signal));
  const missing = [...shown.target.keys()].filter((key) => !now.has(key));
  const deleted = missing.filter((key) => shown.now.has(key));
  const recreated = await deletedAgain(missing.filter((key) => !shown.now.has(key)), shown.prefix, shown.revision, signal);
  return { ...shown, now, revision, deletedSince: new Set([...(shown.deletedSince ?? []), ...deleted, ...recreated]) };
}
