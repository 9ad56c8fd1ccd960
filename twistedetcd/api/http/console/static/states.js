// Reads the states that makePlan() compares, for a revert, an undo or a deletion.
//
// States cover either a `range` or a list of `keys`, all under `prefix`.  Their records `now` were read by `revision`.

import { call, mayHideKeys, pages, rangeOf } from "./api.js";
import { fromBase64, int } from "./format.js";
import { isSame, sizeOf } from "./plan.js";

const KEYS_MAX = 20000, BYTES_MAX = 100e6;
const PARALLEL_CALLS = 32;
/** A page of the history takes about as long as asking for the last change of this many keys. */
const KEYS_PER_HISTORY_PAGE = 50;
/** A read that scans this many keys takes about as long as asking for the last change of one. */
const SCANNED_KEYS_PER_CALL = 1000;
const commonPrefix = (change) => fromBase64(change.kv?.key);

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

/** Return a Map of the records of some keys at a revision, and the store's revisions at the first and the last read. */
async function readKeys(keys, revision, signal) {
  const records = new Map();
  let firstRevision, latest;
  for (let at = 0, limit = 64, bytes = 0; at < keys.length; ) {
    const success = keys.slice(at, at + limit).map((key) => ({ request_range: { key, revision } }));
    try {
      const { header, responses } = await call("kv/txn", { success }, signal);
      latest = Number(header.revision);
      firstRevision ??= latest;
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
  return { records, firstRevision, revision: latest };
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

/** Return the changes under a prefix after a revision, or null if they need more than `pagesMax` pages. */
async function changesAfter(prefix, revision, pagesMax, signal) {
  const later = [];
  for (let page = 0, newest = 0; page < pagesMax; page++) {
    const { changes = [], next } = await call("inspect/changes", { key: prefix, is_prefix: true, revision: newest, limit: 1000 }, signal);
    later.push(...changes.filter((change) => int(change.revision) > revision));
    // A compaction may have removed some of them, unless the history reaches back further.
    if (int(next) <= revision) return { later, isComplete: Boolean(next) || int(changes.at(-1)?.revision ?? Infinity) <= revision };
    newest = next;
  }
  return null;
}

/**
 * Return a Map from the common prefix of some of the `changes`, newest first, to the keys that those can have changed.
 *
 * Thousands of transactions can each cover thousands of keys, so each prefix is matched only once.
 */
function suspectsByPrefix(changes, keys, absentAt) {
  const newestByPrefix = new Map(changes.map((change) => [commonPrefix(change), int(change.revision)]).reverse());
  const lengths = new Set(Array.from(newestByPrefix.keys(), (prefix) => prefix.length)), suspects = new Map();
  for (const name of Array.from(keys, atob).sort()) {
    const key = btoa(name);
    for (const length of lengths) {
      const prefix = name.slice(0, length);
      if (length > name.length || !(newestByPrefix.get(prefix) > absentAt.get(key))) continue;
      if (!suspects.has(prefix)) suspects.set(prefix, []);
      suspects.get(prefix).push(key);
    }
  }
  return suspects;
}

/**
 * Return the Set of the keys that were created and deleted again.
 *
 * `absentAt` is a Map from keys under `prefix` that are absent now to a revision at which they were absent too.
 * Asking for each key's last change is exact, but takes seconds for thousands of keys.  So the history of the prefix
 * first rules out the keys that no later revision can have put, and those that none can have deleted.
 */
async function deletedAgain(absentAt, prefix, signal) {
  const keys = [...absentAt.keys()], oldest = Math.min(...absentAt.values());
  const askEach = (suspects) =>
    select(suspects, async (key) => int((await call("inspect/changes", { key, limit: 1 }, signal)).changes?.[0].revision) > absentAt.get(key));
  const history = await changesAfter(prefix, oldest, keys.length / KEYS_PER_HISTORY_PAGE, signal);
  if (!history) return askEach(keys);

  const keysOf = (suspects) => [...new Set([...suspects.values()].flat())];
  const created = history.isComplete ? keysOf(suspectsByPrefix(history.later.filter(({ puts }) => puts), keys, absentAt)) : keys;
  const laterDeletions = history.later.filter(({ deletes }) => deletes), deleted = suspectsByPrefix(laterDeletions, created, absentAt);
  const deletions = laterDeletions.map((change) => ({ revision: int(change.revision), suspects: deleted.get(commonPrefix(change)) }))
    .filter(({ suspects }) => suspects);
  const unchecked = keysOf(deleted);
  const costInCalls = deletions.reduce((sum, { suspects }) => sum + 1 + suspects.length / SCANNED_KEYS_PER_CALL, 0);
  if (unchecked.length <= costInCalls) return askEach(unchecked);

  // One read for each deletion shows which of its suspects existed just before.
  const found = new Set(), unreadable = new Set();
  await select(deletions, async ({ revision, suspects }) => {
    const range = { key: suspects[0], range_end: btoa(`${atob(suspects.at(-1))}\0`) };
    try {
      const { kvs = [] } = await call("kv/range", { ...range, keys_only: true, revision: revision - 1, min_create_revision: oldest + 1 }, signal);
      for (const { key } of kvs) if (revision > absentAt.get(key)) found.add(key);
    } catch (error) {
      if (error.status !== 403 && !/compacted/.test(error.message)) throw error;
      for (const key of suspects) unreadable.add(key);
    }
  });
  return new Set([...found, ...(await askEach([...unreadable]))]);
}

const allAt = (keys, revision) => new Map(keys.map((key) => [key, revision]));

/** Read the keys that a revision changed, under any prefix.  `isPartial` is true if the user may not see them all. */
export async function readUndo(revision, signal) {
  const [change] = (await call("inspect/changes", { is_prefix: true, revision, limit: 1 }, signal)).changes ?? [];
  if (int(change?.revision) !== revision) throw new Error(`Revision ${revision} is no longer in the history.`);
  const total = int(change.puts) + int(change.deletes);
  checkSize(total, 0, "twistedetcdctl undo");
  const { put, deleted } = await changedKeys(change, rangeOf(commonPrefix(change), total > 1), signal);
  const keys = [...put, ...deleted];
  const [{ records: target }, { records: now, firstRevision, revision: current }] = await Promise.all([revision - 1, 0].map((at) => readKeys(keys, at, signal)));
  const isMissing = (key) => !now.has(key);
  const deletedSince = new Set([...put.filter(isMissing), ...(await deletedAgain(allAt(deleted.filter(isMissing), revision), change.kv?.key, signal))]);
  const [leases, isPartial] = await Promise.all([existingLeases(target, signal), mayHideKeys("", true, signal)]);
  return { target, now, leases, keys, prefix: change.kv?.key, firstRevision, revision: current, unchangedSince: revision, deletedSince, isPartial };
}

/**
 * Read the keys that an Execution has written, or may have: all of them, or those of the writes `only`.
 *
 * The target is the records that the plan replaced, so it needs no history and leaves other clients' writes alone.
 * `late` lists the writes whose transaction got no response and may still arrive.  Only those that Finish has repeated are among the `keys`.
 * `uncovered` lists the puts that another client has made instead, such as the command for the unwritten keys.
 */
export async function readUndoOfPlan(execution, only, signal) {
  const wanted = new Set((only ?? execution.list("written", "unconfirmed")).map(({ key }) => key));
  const { records: now, firstRevision, revision } = await readKeys([...wanted], 0, signal);
  execution.confirm(now, revision);
  const sent = execution.list("written", "unconfirmed").filter(({ key }) => wanted.has(key));
  const isLate = ({ key, before, outcome }) => outcome === "unconfirmed" && now.get(key)?.mod_revision === before?.mod_revision;
  const writes = sent.filter((write) => !isLate(write)), keys = writes.map(({ key }) => key);
  const target = new Map(writes.filter(({ before }) => before).map(({ key, before }) => [key, before]));
  // A write that is still unconfirmed has no revision, so any record but the one that it was to replace is a conflict.
  const unchangedSinceByKey = new Map(writes.map((write) => [write.key, write.revision ?? int(write.before?.mod_revision)]));
  const missing = writes.filter(({ key }) => !now.has(key));
  const put = missing.filter(({ after }) => after).map(({ key }) => key);
  const deletedAt = new Map(missing.filter(({ after }) => !after).map((write) => [write.key, write.revision]));
  const deletedSince = new Set([...put, ...(await deletedAgain(deletedAt, "", signal))]);
  const leases = await existingLeases(target, signal);
  const late = [...sent.filter(isLate), ...execution.listRepeatable()];
  const unsent = [...execution.list("puts"), ...execution.putElsewhere], { records } = await readKeys(unsent.map(({ key }) => key), 0, signal);
  const uncovered = unsent.filter(({ key, after }) => isSame(records.get(key), after));
  return { target, now, leases, keys, prefix: "", firstRevision, revision, unchangedSinceByKey, deletedSince, late, uncovered };
}

/** Return the states that a preview showed, with the current records. */
export async function readCurrent(shown, signal) {
  const keys = [...(shown.keys ?? []), ...(shown.late ?? []).map(({ key }) => key)];
  const { records: now, revision } = await (shown.range ? scan(shown.range, shown.command, signal) : readKeys(keys, 0, signal));
  return { ...shown, now, revision };
}

/**
 * Like readCurrent(), but also find the keys that were deleted since the preview.
 *
 * Their plan has no write that the preview lacked: each key that has changed since is a conflict, as with
 * `revert --unchanged-since`.  The target is kept, so a compaction does no harm.
 */
export async function readAgain(shown, signal) {
  const current = await readCurrent(shown, signal);
  const missing = [...shown.target.keys()].filter((key) => !current.now.has(key));
  const deleted = missing.filter((key) => shown.now.has(key));
  const recreated = await deletedAgain(allAt(missing.filter((key) => !shown.now.has(key)), shown.revision), shown.prefix, signal);
  return { ...current, deletedSince: new Set([...(shown.deletedSince ?? []), ...deleted, ...recreated]) };
}
