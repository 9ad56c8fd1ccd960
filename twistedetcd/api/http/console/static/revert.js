// The dialogs that preview and run a revert, an undo or the deletion of a prefix.

import { call, isRetained } from "./api.js";
import { diff } from "./diff.js";
import { unwrittenKeysDownload } from "./dump.js";
import { count, label, leaseID, number, time } from "./format.js";
import { Execution, hasArrived, inBatches, makePlan } from "./plan.js";
import { readAgain, readCurrent, readRange, readUndo, readUndoOfPlan } from "./states.js";
import { badge, bar, button, checkbox, dialog, empty, fill, form, h, keysNotice, listed, live, nameLine, notice, scrollable } from "./ui.js";

const DIFFS_MAX = 50;
/** How long Stop waits for the transaction in flight, whose outcome would otherwise be unknown. */
const STOP_GRACE_MS = 1000;
const kindOf = ({ before, after }) => (!before ? badge("Restore", "good") : after ? badge("Change") : badge("Delete", "bad"));

const skipped = ({ leased, conflicts, expired, failed = [] }) => [
  keysNotice("bad", failed, "could not be written."),
  keysNotice("warn", leased, "left alone: attached to a lease, so a running client owns it."),
  keysNotice("warn", conflicts, "skipped: modified by a later write."),
  keysNotice("warn", expired, "skipped: the lease has expired."),
];

/** Say what has become of the writes of a transaction that got no response, given the records `now`, and what Undo all leaves. */
function lateNotices({ late = [], uncovered = [], now }) {
  const done = late.some(({ after }) => after) ? "written" : "deleted", isHere = (write) => hasArrived(write, now.get(write.key));
  return [
    keysNotice("warn", late.filter(isHere), `${done} meanwhile by the transaction that got no response.`),
    keysNotice("warn", late.filter((write) => !isHere(write)), `may still be ${done} by the transaction that got no response, unless it has already arrived.`),
    keysNotice("warn", uncovered, "not undone: written by a command or another client."),
  ];
}

const withoutLeases = (states) =>
  ({ ...states, isDetached: true, target: new Map(Array.from(states.target, ([key, record]) => [key, { ...record, lease: undefined }])) });

function plannedWrite(write) {
  const { before, after } = write, isDetached = before?.lease && before.lease !== after?.lease;
  const lease = isDetached && badge(`${after ? "Loses" : "Has"} lease ${leaseID(before.lease)}`, "warn");
  return h(".change", h(".toolbar", kindOf(write), nameLine(write), lease), diff(before, after));
}

function preview(plan, origin, signal) {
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
        unwrittenKeysDownload([...deletes, ...puts], origin, signal))),
    keysNotice("warn", plan.reattached, "will get its old lease back, although the client may have released it."),
    skipped(plan),
  ];
}

async function describeTarget(revision, signal) {
  const { times_ms: [ms] } = await call("inspect/times", { revisions: [revision] }, signal);
  return `Target: revision ${revision}, ${time(Number(ms))}.`;
}

/** Say what became of each key of an execution that `error` has stopped. */
function stoppedReport(execution, error, done, origin, signal) {
  const unconfirmed = execution.list("unconfirmed"), unwritten = execution.list("puts");
  const left = execution.list("deletes", "puts", "unconfirmed");
  const extent = count(execution.list("written").length, unconfirmed.length ? "confirmed key" : "key");
  return [
    notice("bad", `${error.message} Stopped after ${extent}. Finish checks the keys again, and writes only what is left.`),
    keysNotice("warn", unconfirmed, `with an unknown outcome: may have been ${done.toLowerCase()}, or may still be.`),
    keysNotice("warn", execution.list("deletes"), "not deleted."),
    keysNotice("warn", unwritten, "not restored."),
    left.some(({ after }) => after) && notice("warn", "If you cannot finish now, download the keys before you close this dialog, because a compaction can destroy their history.",
      unwrittenKeysDownload(left, origin, signal)),
  ];
}

/** Say how to reverse a plan that began after a revision.  The text follows the compactions while it is shown. */
const undoHint = (startRevision, signal) => live(signal, {
  version: () => isRetained(startRevision),
  load: () => ({ canRevert: isRetained(startRevision) }),
  render: ({ canRevert }) => (canRevert
    ? h("p", `Undo in the history reverses only one transaction. To reverse all of them, use Undo all now, or revert to revision ${startRevision} until the next compaction.`)
    : notice("warn", "The earlier values have been compacted. Undo all is the only way back, and only until you close this dialog.")),
});

/**
 * Preview the plan for the states that read(signal) returns, and run it when it is confirmed.
 *
 * Undo all gives two functions.  closeOutcome() closes the dialog of the plan that is being undone.
 * undoLate(writes, close) opens the dialog that undoes the writes of a transaction that has arrived late.
 */
function planDialog({ title, verb, done, revision, read, closeOutcome, undoLate }) {
  dialog(title, ({ close, signal, keepOpenWhile, onEscape }) => {
    const body = h("", empty("Comparing…"), h(".actions", button("Cancel", close)));
    const originOf = (states, includeLeased) => ({ revision, plannedAt: states.firstRevision ?? states.revision, includeLeased });

    /** Show a form from its headline on.  If it scrolls, no button gets the focus, because Space would press it unseen. */
    function show(content, actions, submit) {
      fill(body, form(content, actions, submit));
      const frame = body.parentElement;
      (frame.scrollHeight > frame.clientHeight ? Object.assign(frame.firstChild, { tabIndex: -1 }) : actions[0]).focus();
      frame.scrollTop = 0;
    }
    const finish = (content, actions) => show(content, [h("button", "Close"), actions], close);

    /** Make the writes that are left, and return the states after them, or the error that stopped them. */
    async function run(execution, shown, includeLeased) {
      const stopped = new AbortController(), abandoned = new AbortController(), progress = h("", h("p", "Checking for changes…"));
      function stop() {
        stopped.abort(new Error("You stopped it."));
        setTimeout(() => abandoned.abort(stopped.signal.reason), STOP_GRACE_MS);
        fill(progress, h("p", "Stopping…"));
      }
      onEscape(stop);
      fill(body, h(".stack", progress, h(".actions", button("Stop", stop))));
      try {
        const batches = execution.replan(await readAgain(shown, stopped.signal), includeLeased);
        for (const [at, batch] of batches.entries()) {
          stopped.signal.throwIfAborted();
          fill(progress, h("p", `Writing transaction ${at + 1} of ${batches.length}…`), bar(at / batches.length));
          await execution.write(batch, abandoned.signal);
        }
        const states = await readCurrent(shown, abandoned.signal);
        execution.review(states, includeLeased);
        return { states };
      } catch (error) {
        return { states: shown, error: stopped.signal.reason ?? error };
      }
    }

    async function execute(execution, shown, includeLeased) {
      closeOutcome?.();
      keepOpenWhile(() => true);
      const { states, error } = await run(execution, shown, includeLeased), written = execution.list("written");
      const others = [
        ...skipped(Object.fromEntries(["leased", "conflicts", "expired", "failed"].map((name) => [name, execution.list(name)]))),
        keysNotice("warn", execution.overwritten, `${done.toLowerCase()}, but then modified by a later write.`),
        keysNotice("warn", execution.listRepeatable(), "may return after a deletion, unless the transaction that got no response has already arrived."),
        ...lateNotices(states),
      ];
      const isClean = !error && !others.some(Boolean);
      const outcome = error ? stoppedReport(execution, error, done, originOf(shown, includeLeased), signal)
        : notice(isClean ? "good" : "warn", `${done} ${count(written.length, "key")}.`);
      // A refused batch is halved, so even a single batch can become several revisions.
      const isSplit = written.some((write) => write.revision !== written[0].revision);
      // Undoing an Undo all would destroy the keys that it has rescued.
      const canUndo = !closeOutcome && (error ? execution.list("written", "unconfirmed").length > 0 : isSplit);
      keepOpenWhile(() => !isClean || (canUndo && !isRetained(execution.startRevision)));
      finish([outcome, others, canUndo && undoHint(execution.startRevision, signal)], [
        canUndo && button("Undo all…", () => undoAllDialog(title, execution, close)),
        !error && states.late?.length && button(`Undo ${count(states.late.length, "more key")}…`, () => undoLate(states.late, close), ".primary"),
        error && button("Finish", () => execute(execution, shown, includeLeased), ".primary"),
      ]);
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
      // Only for one key: under a prefix, it would bring back the locks and registrations of dead clients for good.
      const detach = states.range && !states.range.range_end && plan.expired.length
        && button("Restore without the lease…", () => offer(withoutLeases(states), target, includeLeased), ".primary");
      const detached = states.isDetached && total && notice("warn", "The key is restored without its lease, so it will never expire.");
      const cancel = button(total ? "Cancel" : "Close", close);
      const confirm = total && h(plan.puts.length ? "button.primary" : "button.danger", `${verb} ${count(total, "key")}`);
      const submit = () => total && execute(new Execution(plan), states, includeLeased);
      const content = [target && h("p.muted", target), preview(plan, originOf(states, includeLeased), signal), partial, lateNotices(states), detached, toggle];
      show(content, [cancel, detach, confirm], submit);
    }

    Promise.all([read(signal), revision && describeTarget(revision, signal)])
      .then(([states, target]) => offer(states, target, false))
      .catch((error) => finish(notice("bad", error.message)));
    return body;
  });
}

export const revertDialog = (key, isPrefix, revision) => planDialog({
  title: `Revert ${key ? label(key, 60) + (isPrefix ? "*" : "") : "all keys"} to revision ${revision}`,
  verb: "Revert", done: "Reverted", revision, read: (signal) => readRange(key, isPrefix, revision, signal),
});

export const undoDialog = (revision) => planDialog({
  title: `Undo revision ${revision}`, verb: "Revert", done: "Reverted", revision: revision - 1, read: (signal) => readUndo(revision, signal),
});

/** The dialog of the outcome stays open behind this one, so that its offer survives Cancel and a failed read. */
const undoAllDialog = (title, execution, closeOutcome, only) => planDialog({
  title: `Undo “${title}”`, verb: "Revert", done: "Reverted", revision: execution.startRevision,
  read: (signal) => readUndoOfPlan(execution, only, signal), closeOutcome,
  undoLate: (late, close) => undoAllDialog(title, execution, close, late),
});

export const deletePrefixDialog = (prefix) => planDialog({
  title: `Delete ${label(prefix, 60)}*`, verb: "Delete", done: "Deleted", read: (signal) => readRange(prefix, true, null, signal),
});
