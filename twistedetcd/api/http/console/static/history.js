// The history of a key, with diffs, or the revisions that changed a prefix.

import { call, isRetained, mayHideKeys, revision, state } from "./api.js";
import { diff } from "./diff.js";
import { fromBase64, int, label, number, time } from "./format.js";
import { revertDialog, undoDialog } from "./revert.js";
import { badge, button, card, checkbox, empty, h, keyLink, link, live, nothingReadable } from "./ui.js";

const PAGE = 15;
const SEARCH_PAGE = 1000, SEARCH_PAGES_MAX = 10;
const revealRevision = () => document.querySelector(".timeline").scrollIntoView({ block: "nearest" });

export function historyCard(prefix, key, signal) {
  let newest = 0, jumpTo = null;
  const heading = (change) => [
    isRetained(change.revision)
      ? h("a", { href: link("keys", { prefix, key, rev: change.revision }), onclick: revealRevision }, `Revision ${change.revision}`)
      : h("span", `Revision ${change.revision}`),
    h("span.muted", time(change.time_ms)),
  ];

  function keyChange(change, at) {
    const recordOf = (one) => one?.puts && one.kv;
    const kind = change.deletes ? badge("Deleted", "bad") : change.kv.version === "1" ? badge("Created", "good") : badge("Changed");
    // A value that survived a compaction is still readable at the oldest revision.
    const target = change.deletes ? change.revision - 1 : Math.max(change.revision, state.overview.oldest_revision);
    const restore = (at || newest || change.deletes) && isRetained(target) && button("Restore…", () => revertDialog(key, false, target), ".small");
    return h(".change", { identity: change.revision }, h(".toolbar", heading(change), h(".grow", kind), restore),
      change.isOldest && change.kv?.version !== "1" && h(".muted", "The earlier value was compacted."),
      (change.previous || change.puts) && diff(recordOf(change.previous), recordOf(change)));
  }

  function prefixChange(change) {
    const common = fromBase64(change.kv?.key), isPrefix = int(change.puts) + int(change.deletes) > 1;
    const href = isPrefix ? link("keys", { prefix: common }) : keyLink(common);
    return h(".change.toolbar", { identity: change.revision }, heading(change),
      change.puts && badge(`${number(change.puts)} put`), change.deletes && badge(`${number(change.deletes)} deleted`, "bad"),
      h(".grow.name", h("a.mono", { href }, label(common), isPrefix && "*")),
      isRetained(change.revision - 1) && button("Undo…", () => undoDialog(int(change.revision)), ".small"));
  }

  function render({ changes, next, isHidden }) {
    const noun = deletions.checked ? "deletions" : "changes";
    return [
      changes.length ? changes.map(key ? keyChange : prefixChange)
        : isHidden && !next ? nothingReadable(noun) : empty(next ? `No ${noun} back to revision ${int(next) + 1}` : `No retained ${noun}`),
      (newest || next) && h(".pager", newest && button("Newest", () => turnTo(0), ".small"),
        next && button("Older", () => turnTo(next), ".small")),
    ];
  }

  function turnTo(rev) {
    [newest, jumpTo, moment.value] = [rev, null, ""];
    list.reload();
  }

  async function revisionAt(ms) {
    const times = await call("inspect/times", { time_ms: ms }, signal);
    if (times.revision) return times.revision;
    const extent = times.oldest_time_ms ? ` Its times begin at ${time(times.oldest_time_ms)}, and omit periods when it was down.` : "";
    throw new Error(`This member does not know the revision at that time.${extent}`);
  }

  async function loadPage(rev, limit) {
    const { changes = [], next } = await call("inspect/changes", { key: btoa(key ?? prefix), is_prefix: !key, revision: rev, limit }, signal);
    if (!key) return { changes, next };
    const paired = changes.map((change, at) => ({ ...change, previous: changes[at + 1], isOldest: !next && at === changes.length - 1 }));
    // The last change moves to the next page, which has its predecessor.
    return next && changes.length > 1 ? { changes: paired.slice(0, -1), next: changes.at(-1).revision } : { changes: paired, next };
  }

  async function loadChanges() {
    const wanted = jumpTo, found = wanted && (await revisionAt(wanted));
    if (wanted && wanted === jumpTo) newest = found;
    if (!deletions.checked) return loadPage(newest, PAGE);
    const changes = [];
    let next = newest;
    for (let searched = 0; searched < SEARCH_PAGES_MAX && changes.length < PAGE; searched++) {
      const page = await loadPage(next, SEARCH_PAGE);
      changes.push(...page.changes.filter((change) => change.deletes));
      next = page.next;
      if (!next) break;
    }
    return { changes: changes.slice(0, PAGE), next: changes[PAGE]?.revision ?? next };
  }

  async function load() {
    const page = await loadChanges();
    // A compaction changes what can be restored, even if the page stays the same.
    return { ...page, oldest: state.overview.oldest_revision, isHidden: !page.changes.length && (await mayHideKeys(key ?? prefix, !key, signal)) };
  }

  const filter = checkbox("Deletions only", { onchange: () => list.reload() }), deletions = filter.control;
  const moment = h("input", {
    type: "datetime-local", step: 1,
    onchange() {
      // Times are shown in whole seconds, so the jump includes all of the chosen one.
      [newest, jumpTo] = [0, moment.value ? new Date(moment.value).getTime() + 999 : null];
      list.reload();
    },
  });
  const list = live(signal, { version: () => `${jumpTo || newest || revision()} ${state.overview.oldest_revision}`, load, render });
  return card(key ? "History" : "History of this prefix", [filter, h("label.check", "Jump to", moment)], list);
}
