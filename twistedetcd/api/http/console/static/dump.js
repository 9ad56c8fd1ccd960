// Downloading a prefix in the format of `twistedetcdctl dump`.

import { pages, rangeOf, session, state } from "./api.js";
import { count, decodeUTF8, escapeBytes, fromBase64, hexID, label } from "./format.js";
import { button, dialog, fill, h, keysNotice, notice } from "./ui.js";

const BYTES_MAX = 200e6;
const line = (record) => `${JSON.stringify(record)}\n`;

function bytesField(name, base64) {
  const text = decodeUTF8(fromBase64(base64));
  return text === null ? { [`${name}_base64`]: base64 } : { [name]: text };
}

const keyLine = ({ key, value, lease }) => line({ ...bytesField("key", key), ...bytesField("value", value), lease: lease && hexID(lease) });

function save(name, range, fields, parts, signal) {
  const header = line({
    format: "twistedetcd-dump", version: 1, ...bytesField("key", range.key), ...bytesField("range_end", range.range_end),
    match: null, cluster_id: hexID(state.overview.header.cluster_id), ...fields,
  });
  const href = URL.createObjectURL(new Blob([header, ...parts, line({ end: true })], { type: "application/jsonl" }));
  signal.addEventListener("abort", () => URL.revokeObjectURL(href));
  h("a", { href, download: name }).click();
}

/** Say how to write the keys of a dump, and that the `leased` records among them may be skipped. */
function loadInstructions(name, prefix, leased, flags = []) {
  const escaped = escapeBytes(prefix, /[^ -&(-[\]-~]/g, "\\x"); // all but printable ASCII without ' and \
  const word = escaped === prefix ? `'${prefix}'` : `$'${escaped}'`;
  const words = ["twistedetcdctl revert --prefix --keep-extra", ...flags, `--to-dump=${name}`, prefix.startsWith("-") && "--", word];
  return [
    keysNotice("warn", leased, 'with a lease will not load into another cluster, or after the lease has expired. To load such a key permanently, remove its "lease" field.'),
    h("p", `To load that file, run this with your connection flags${session.get().user ? " and --user" : ""}. It shows its plan first, and deletes nothing.`),
    h("pre.value", words.filter(Boolean).join(" ")),
  ];
}

/**
 * Offer the puts among the writes that a revert has yet to make, as a dump: making space may compact their history.
 *
 * The puts are in key order, and have the values of `revision`.  The command's conflicts are the writes after `plannedAt`.
 */
export function unwrittenKeysDownload(writes, { revision, plannedAt, includeLeased }, signal) {
  const puts = writes.filter(({ after }) => after), deletions = writes.length - puts.length;
  const first = atob(puts[0].key), last = atob(puts.at(-1).key), name = `unwritten-keys-${revision}-${Date.now()}.jsonl`;
  let [prefix] = first.match(/^[ -&(-~]*/); // what a shell takes literally between single quotes
  while (!last.startsWith(prefix)) prefix = prefix.slice(0, -1);
  const lines = () => puts.map(({ key, after }) => keyLine({ ...after, key }));
  return [
    h("p", button("Download unwritten keys", () => save(name, rangeOf(prefix, true), { revision: Number(revision), unwritten: true }, lines(), signal))),
    deletions && h("p", h("strong", `The file cannot finish the plan's deletions: up to ${count(deletions, "extra key")} would stay.`)),
    loadInstructions(name, prefix, puts.filter(({ after }) => after.lease), [`--unchanged-since=${plannedAt}`, includeLeased && "--include-leased"]),
    h("p", "The command spares keys that other clients have changed since. After a compaction, however, it restores keys that they have deleted. Undo all may leave keys that the command writes."),
  ];
}

async function download(prefix, wanted, onProgress, signal) {
  const range = rangeOf(prefix, true), parts = [], leased = [];
  let keys = 0, bytes = 0, revision;
  for await (const page of pages({ ...range, revision: wanted }, signal)) {
    parts.push(new Blob(page.kvs.map(keyLine)));
    leased.push(...page.kvs.filter(({ lease }) => lease).map(({ key }) => ({ key })));
    [keys, bytes, revision] = [keys + page.kvs.length, bytes + parts.at(-1).size, Number(page.revision)];
    if (bytes > BYTES_MAX) throw new Error("This prefix is too large for the console. Use twistedetcdctl dump.");
    onProgress(keys);
  }
  const name = `${prefix.match(/\w+/g)?.join("-").slice(0, 60) ?? "keys"}-${revision}.jsonl`;
  save(name, range, { revision }, parts, signal);
  return [
    notice("good", `Downloading ${count(keys, "key")} at revision ${revision} as ${name}.`),
    loadInstructions(name, prefix, leased),
  ];
}

export function dumpDialog(prefix, revision) {
  dialog(`Dump ${prefix ? `${label(prefix, 60)}*` : "all keys"}`, ({ close, signal }) => {
    const status = h(".stack", "Reading…");
    download(prefix, revision, (keys) => fill(status, `Read ${count(keys, "key")}…`), signal)
      .then((outcome) => fill(status, outcome), (error) => fill(status, notice("bad", error.message)));
    return h(".stack", status, h(".actions", button("Close", close)));
  });
}
