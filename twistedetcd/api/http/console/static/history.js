// The history of a key, with diffs, or the revisions that changed a prefix.

import { call, revision, state } from "./api.js";
import { diff } from "./diff.js";
import { fromBase64, int, label, number, time } from "./format.js";
import { revertDialog } from "./revert.js";
import { badge, button, card, empty, h, keyLink, link, live } from "./ui.js";

const PAGE = 15;
const isRetained = (rev) => rev >= int(state.overview.oldest_revision);

export function historyCard(prefix, key, signal) {
  let newest = 0;
  const heading = (change) => [
    h(isRetained(change.revision) ? "a" : "span", { href: link("keys", { prefix, key, rev: change.revision }) },
      `Revision ${change.revision}`),
    h("span.muted", time(change.time_ms)),
  ];

  function keyChange(change, at, changes) {
    const recordOf = (one) => one?.puts && one.kv;
    const kind = change.deletes ? badge("Deleted", "bad") : change.kv.version === "1" ? badge("Created", "good") : badge("Changed");
    // A value that survived a compaction is still readable at the oldest revision.
    const target = Math.max(change.revision, state.overview.oldest_revision);
    const restore = (at || newest) && change.puts && button("Restore…", () => revertDialog(key, false, target), ".small");
    return h(".change", h(".toolbar", heading(change), h(".grow", kind), restore), diff(recordOf(changes[at + 1]), recordOf(change)));
  }

  function prefixChange(change) {
    const common = fromBase64(change.kv?.key), before = change.revision - 1;
    const isPrefix = int(change.puts) + int(change.deletes) > 1;
    const href = isPrefix ? link("keys", { prefix: common }) : keyLink(common);
    return h(".change.toolbar", heading(change),
      change.puts && badge(`${number(change.puts)} put`), change.deletes && badge(`${number(change.deletes)} deleted`, "bad"),
      h(".grow.name", h("a.mono", { href }, label(common), isPrefix && "*")),
      isRetained(before) && button("Revert to before…", () => revertDialog(common, isPrefix, before), ".small"));
  }

  function render({ changes = [], next }) {
    const rows = changes.map(key ? keyChange : prefixChange);
    if (key && next && changes.length > 1) {
      rows.pop(); // its predecessor is on the next page
      next = changes.at(-1).revision;
    }
    return [
      rows.length ? rows : empty(next ? `No changes back to revision ${int(next) + 1}` : "No retained changes"),
      (newest || next) && h(".pager", newest && button("Newest", () => turnTo(0), ".small"),
        next && button("Older", () => turnTo(next), ".small")),
    ];
  }

  function turnTo(rev) {
    newest = rev;
    list.reload();
  }

  const request = { key: btoa(key ?? prefix), is_prefix: !key, limit: PAGE };
  const load = () => call("inspect/changes", { ...request, revision: newest }, signal);
  const list = live(signal, { version: () => newest || revision(), load, render });
  return card(key ? "History" : "History of this prefix", null, list);
}
