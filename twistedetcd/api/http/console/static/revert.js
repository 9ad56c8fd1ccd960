// Reverting a key or a prefix after a preview, by the same rules as `twistedetcdctl revert`.

import { call, compareAndSwap, rangeOf } from "./api.js";
import { diff } from "./diff.js";
import { count, fromBase64, label, number } from "./format.js";
import { badge, bar, button, dialog, empty, fill, form, h, notice } from "./ui.js";

const KEYS_MAX = 20000, BYTES_MAX = 100e6;
const BATCH_WRITES_MAX = 128, BATCH_BYTES_MAX = 1e6;
const LISTED_MAX = 50;
const sizeOf = (key, record) => 2 * key.length + (record?.value?.length ?? 0);

async function scan(range, revision, signal) {
  const records = new Map();
  for (let { key } = range, bytes = 0, limit = 32; ; ) {
    const page = await call("kv/range", { ...range, key, revision, limit }, signal);
    for (const record of page.kvs ?? []) {
      records.set(record.key, record);
      bytes += sizeOf(record.key, record);
    }
    if (page.count > KEYS_MAX || bytes > BYTES_MAX) throw new Error("This prefix is too large for the console. Use twistedetcdctl revert.");
    if (!page.more) return records;
    key = btoa(fromBase64(page.kvs.at(-1).key) + "\0");
    revision ||= page.header.revision;
    limit = Math.min(2000, Math.ceil((4e6 * records.size) / bytes));
  }
}

async function makePlan(range, revision, signal) {
  const [wanted, current] = await Promise.all([scan(range, revision, signal), scan(range, 0, signal)]);
  const writes = [], expired = [], isAlive = new Map([[undefined, true]]);
  for (const key of new Set([...wanted.keys(), ...current.keys()])) {
    const before = current.get(key), after = wanted.get(key), lease = after?.lease;
    if (before && after && before.value === after.value && before.lease === lease) continue;
    if (!isAlive.has(lease)) isAlive.set(lease, (await call("lease/timetolive", { ID: lease }, signal)).TTL !== "-1");
    (isAlive.get(lease) ? writes : expired).push({ key, before, after });
  }
  return { writes, expired };
}

function inBatches(writes) {
  const batches = [];
  let bytes = Infinity;
  for (const write of writes) {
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

/** Write a batch atomically.  If it is rejected, halve it until the keys at fault are isolated. */
async function write(batch, result) {
  let skipped = result.conflicts;
  try {
    if (await compareAndSwap(batch)) return (result.reverted += batch.length);
  } catch (error) {
    if (/lease not found/.test(error.message)) skipped = result.expired;
    else if (batch.length === 1 || !/too many operations|too large|larger than max/i.test(error.message)) throw error;
  }
  if (batch.length === 1) return skipped.push(batch[0]);
  await write(batch.slice(0, batch.length >> 1), result);
  await write(batch.slice(batch.length >> 1), result);
}

const listed = (writes, render) => [
  writes.slice(0, LISTED_MAX).map(render),
  writes.length > LISTED_MAX && h(".change.muted", `… and ${number(writes.length - LISTED_MAX)} more`),
];
const nameOf = ({ key }) => h(".mono.name", label(fromBase64(key)));
const skipped = (writes, why) => writes.length && notice("warn", `${count(writes.length, "key")} skipped: ${why}`, listed(writes, nameOf));
const kindOf = ({ before, after }) => (!before ? badge("Restore", "good") : after ? badge("Change") : badge("Delete", "bad"));

function preview({ writes, expired }) {
  const restored = writes.filter((one) => !one.before).length, deleted = writes.filter((one) => !one.after).length;
  const transactions = inBatches(writes).length;
  return [
    writes.length ? [
      h("p", `${number(restored)} to restore, ${number(writes.length - restored - deleted)} to change, ${number(deleted)} to delete.`),
      h(".card.plan", listed(writes, (one) => h(".change", h(".toolbar", kindOf(one), nameOf(one)), diff(one.before, one.after)))),
    ] : empty("Nothing to revert"),
    transactions > 1 && notice("warn", `This needs ${transactions} transactions, so clients can see a partly reverted state.`),
    skipped(expired, "the lease has expired."),
  ];
}

export function revertDialog(key, isPrefix, revision) {
  dialog(`Revert ${key ? label(key, 60) + (isPrefix ? "*" : "") : "all keys"} to revision ${revision}`, (close, signal) => {
    const body = h("", empty("Comparing…")), progress = h("");
    function finish(...content) {
      fill(body, form(content, h("button", "Close"), close));
      body.querySelector("button").focus();
    }

    async function execute({ writes, expired }) {
      const result = { reverted: 0, conflicts: [], expired }, batches = inBatches(writes);
      let outcome;
      try {
        for (const [at, batch] of batches.entries()) {
          fill(progress, bar(at / batches.length));
          await write(batch, result);
        }
        outcome = notice("good", `Reverted ${count(result.reverted, "key")} to revision ${revision}.`);
      } catch (error) {
        outcome = notice("bad", `${error.message} Stopped after ${count(result.reverted, "key")}; revert again to resume.`);
      }
      finish(outcome, skipped(result.conflicts, "modified since the preview."), skipped(expired, "the lease has expired."));
    }

    makePlan(rangeOf(key, isPrefix), revision, signal).then((plan) => {
      if (!plan.writes.length) return finish(preview(plan));
      const actions = [button("Cancel", close), h("button.primary", `Revert ${count(plan.writes.length, "key")}`)];
      fill(body, form([preview(plan), progress], actions, () => execute(plan)));
      actions[0].focus();
    }).catch((error) => finish(notice("bad", error.message)));
    return body;
  });
}
