// The dialogs that preview and run a revert, an undo or the deletion of a prefix.

import { call, rangeOf } from "./api.js";
import { diff } from "./diff.js";
import { unwrittenKeysDownload } from "./dump.js";
import { count, fromBase64, hexID, label, number, time } from "./format.js";
import { inBatches, makePlan, writeBatch } from "./plan.js";
import { readDeletion, readRevert, readUndo, readUndoOfPlan } from "./states.js";
import { badge, bar, button, checkbox, dialog, empty, fill, form, h, notice, scrollable } from "./ui.js";

const DIFFS_MAX = 50, NAMES_MAX = 5;
const nameOf = ({ key, reason }) => label(fromBase64(key)) + (reason ? `: ${reason}` : "");
const nameLine = (write) => h(".mono.name", nameOf(write));
const kindOf = ({ before, after }) => (!before ? badge("Restore", "good") : after ? badge("Change") : badge("Delete", "bad"));

/** Render the first `most` writes, and let the user expand the names of the rest. */
const listed = (writes, most, render, noun) => [
  writes.slice(0, most).map(render),
  writes.length > most && h("details", { ontoggle: ({ target }) => target.scrollIntoView({ block: "nearest" }) },
    h("summary", `Show ${count(writes.length - most, `more ${noun}`)}`),
    h("pre.value", scrollable("More keys"), writes.slice(most).map(nameOf).join("\n"))),
];
const keysNotice = (tone, writes, text) =>
  writes.length && notice(tone, `${count(writes.length, "key")} ${text}`, listed(writes, NAMES_MAX, nameLine, "key"));

const skipped = ({ leased, conflicts, expired, failed = [] }) => [
  keysNotice("bad", failed, "could not be written."),
  keysNotice("warn", leased, "left alone: attached to a lease, so a running client owns it."),
  keysNotice("warn", conflicts, "skipped: modified by a later write."),
  keysNotice("warn", expired, "skipped: the lease has expired."),
];

function plannedWrite(write) {
  const { before, after } = write, isDetached = before?.lease && before.lease !== after?.lease;
  const lease = isDetached && badge(`${after ? "Loses" : "Has"} lease ${hexID(before.lease)}`, "warn");
  return h(".change", h(".toolbar", kindOf(write), nameLine(write), lease), diff(before, after));
}

function preview(plan, revision, signal) {
  const { deletes, puts } = plan, restored = puts.filter((one) => !one.before).length, transactions = inBatches(plan).length;
  const totals = [[deletes.length, "delete"], [puts.length - restored, "change"], [restored, "restore"]];
  return [
    transactions ? [
      h("p", h("strong", totals.filter(([total]) => total).map(([total, verb]) => `${number(total)} to ${verb}`).join(", "), ".")),
      h(".card.plan", scrollable("Plan"), listed(deletes, DIFFS_MAX, plannedWrite, "deletion"), listed(puts, DIFFS_MAX, plannedWrite, "key")),
    ] : empty("No key would change"),
    transactions > 1 && notice("warn", `This needs ${transactions} transactions, so clients can see it partly done.`,
      // A page that dies cannot offer the download any more, and could not remove a file that it had saved unasked.
      puts.length > 0 && h("details", h("summary", "Save the keys first: if this page closes midway, a compaction can destroy the rest"),
        unwrittenKeysDownload(puts, revision, signal))),
    keysNotice("warn", plan.reattached, "will get its old lease back, although the client may have released it."),
    skipped(plan),
  ];
}

async function describeTarget(revision, signal) {
  const { times_ms: [ms] } = await call("inspect/times", { revisions: [revision] }, signal);
  return `Target: revision ${revision}, ${time(Number(ms))}.`;
}

/** Preview the plan for the states that read(signal) returns.  When it is confirmed, call onConfirm() and run it. */
function planDialog({ title, verb, done, revision, read, onConfirm }) {
  dialog(title, ({ close, signal, keepOpenWhile }) => {
    const body = h("", empty("Comparing…"), h(".actions", button("Cancel", close)));
    function finish(content, action) {
      fill(body, form(content, [h("button", "Close"), action], close));
      body.querySelector("button").focus();
    }

    async function execute(plan) {
      onConfirm?.();
      const result = { ...plan, written: [], unconfirmed: [], failed: [] }, batches = inBatches(plan), progress = h("");
      const stopped = new AbortController(), stop = button("Stop", () => stopped.abort(new Error("You stopped it.")));
      keepOpenWhile(() => true);
      fill(body, h(".stack", progress, h(".actions", stop)));
      let outcome, finished = 0;
      try {
        for (const [at, batch] of batches.entries()) {
          stopped.signal.throwIfAborted();
          fill(progress, h("p", `Writing transaction ${at + 1} of ${batches.length}…`), bar(at / batches.length));
          await writeBatch(batch, result);
          finished += 1;
        }
        const isClean = !skipped(result).some(Boolean);
        keepOpenWhile(() => !isClean);
        outcome = notice(isClean ? "good" : "warn", `${done} ${count(result.written.length, "key")}.`);
      } catch (error) {
        // A transaction whose response was lost may have been applied.
        const extent = `${error.isTransient ? "at least " : ""}${count(result.written.length, "key")}`;
        const spared = new Set([...result.conflicts, ...result.expired].map(({ key }) => key));
        const rest = batches.slice(finished).flat().filter(({ key }) => !spared.has(key)), puts = rest.filter(({ after }) => after);
        outcome = [
          notice("bad", `${error.message} Stopped after ${extent}${puts.length ? "" : "; run it again to resume"}.`),
          puts.length && notice("warn",
            `${count(puts.length, "key")} not restored. Download them before you close this dialog, because a compaction can destroy their history.`,
            unwrittenKeysDownload(puts, revision, signal)),
          keysNotice("warn", rest.filter(({ after }) => !after), "not deleted."),
        ];
      }
      // A rejected batch is halved, so even a single batch can become several revisions.
      const first = result.written[0]?.revision, isSplit = first && (batches.length > 1 || result.written.at(-1).revision > first);
      const undoHint = isSplit && h("p", "Undo in the history reverses only one transaction. ",
        `To reverse all of them, use Undo all now, or revert to revision ${first - 1} later.`);
      finish([outcome, skipped(result), undoHint], isSplit && button("Undo all…", () => undoAllDialog(title, result, close)));
    }

    function offer(states, target, includeLeased) {
      const plan = makePlan(states, includeLeased), total = plan.deletes.length + plan.puts.length;
      const toggle = (includeLeased || plan.leased.length) && checkbox("Include keys that are attached to a lease", {
        checked: includeLeased,
        onchange() {
          offer(states, target, !includeLeased);
          body.querySelector("input").focus();
        },
      });
      const partial = states.isPartial && notice("warn", "If this revision also changed keys that you may not read, they stay as they are.");
      const cancel = button(total ? "Cancel" : "Close", close);
      const confirm = total && h(plan.puts.length ? "button.primary" : "button.danger", `${verb} ${count(total, "key")}`);
      fill(body, form([target && h("p.muted", target), preview(plan, revision, signal), partial, toggle], [cancel, confirm], () => total && execute(plan)));
      cancel.focus();
    }

    Promise.all([read(signal), revision && describeTarget(revision, signal)])
      .then(([states, target]) => offer(states, target, false))
      .catch((error) => finish(notice("bad", error.message)));
    return body;
  });
}

export const revertDialog = (key, isPrefix, revision) => planDialog({
  title: `Revert ${key ? label(key, 60) + (isPrefix ? "*" : "") : "all keys"} to revision ${revision}`,
  verb: "Revert", done: "Reverted", revision, read: (signal) => readRevert(rangeOf(key, isPrefix), revision, signal),
});

export const undoDialog = (revision) => planDialog({
  title: `Undo revision ${revision}`, verb: "Revert", done: "Reverted", revision: revision - 1, read: (signal) => readUndo(revision, signal),
});

/** The dialog of the outcome stays open behind this one, so that its offer survives Cancel and a failed read. */
const undoAllDialog = (title, result, closeOutcome) => planDialog({
  title: `Undo “${title}”`, verb: "Revert", done: "Reverted", revision: result.written[0].revision - 1,
  read: (signal) => readUndoOfPlan(result, signal), onConfirm: closeOutcome,
});

export const deletePrefixDialog = (prefix) => planDialog({
  title: `Delete ${label(prefix, 60)}*`, verb: "Delete", done: "Deleted", read: (signal) => readDeletion(rangeOf(prefix, true), signal),
});
