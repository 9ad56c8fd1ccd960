// Viewing, editing and deleting one key.  Every write is a compare-and-swap.

import { call, compareAndSwap, revision } from "./api.js";
import { diff } from "./diff.js";
import { fromBase64, fromHex, fromText, hexID, label, size, toHex, toJSON, toText } from "./format.js";
import { button, dialog, empty, field, fill, form, h, keyLink, link, live, notice, patch, scrollable } from "./ui.js";

const FORMATS = { Text: (data) => toText(data) ?? label(data, Infinity), JSON: toJSON, Hex: toHex };
const read = async (key, rev, signal) => (await call("kv/range", { key: btoa(key), revision: rev }, signal)).kvs?.[0];

/** Return how a value is edited.  A text area turns CRLF into LF, so mixed line endings are edited as bytes. */
function codecFor(data) {
  const text = toText(data), hasCRLF = data.includes("\r\n");
  if (text === null || (hasCRLF && /(?<!\r)\n/.test(data))) return { title: "Value (hexadecimal)", text: toHex(data), encode: fromHex };
  if (!hasCRLF) return { title: "Value", text, encode: fromText };
  return { title: "Value (CRLF line endings)", text, encode: (edited) => fromText(edited.replaceAll("\n", "\r\n")) };
}

function jsonProblem(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error.message;
  }
}

/** Say what overwriting the record `current` does about leases, if the edit began with the lease `original`. */
function leaseWarning(original, current) {
  if (current?.lease === original) return null;
  if (current?.lease) return `The key is now attached to lease ${hexID(current.lease)}, and will expire with it.`;
  return `The key is no longer attached to lease ${hexID(original)}. Overwriting stores it without a lease, so it will never expire.`;
}

/** Edit the record `before` of a key.  Without one, create a key under the prefix `key`. */
export function editDialog(key, before) {
  const isNew = !before, originalLease = before?.lease, codec = codecFor(fromBase64(before?.value));
  const name = h("input.mono", { value: isNew ? toText(key) : label(key), required: true, disabled: !isNew });
  const value = h("textarea.mono", { value: codec.text, spellcheck: false, oninput: checkJSON });
  const save = h("button.primary", "Save"), warning = h("");
  const draft = () => JSON.stringify([name.value, value.value]), initialDraft = draft();
  const wasJSON = /^\s*[{[]/.test(codec.text) && !jsonProblem(codec.text);

  function checkJSON() {
    const problem = (wasJSON || /^\s*(\{|\[\s*[{"])/.test(value.value)) && jsonProblem(value.value);
    patch(warning, problem && notice("warn", `This is not valid JSON: ${problem}`));
  }

  async function submit(close) {
    const target = isNew ? fromText(name.value) : key;
    const after = { value: btoa(codec.encode(value.value)), lease: before?.lease };
    if (await compareAndSwap([{ key: btoa(target), before, after }])) {
      close();
      if (isNew) location.hash = keyLink(target);
      return;
    }
    if (isNew) throw new Error("This key already exists.");
    before = await read(key);
    fill(save, "Overwrite");
    const what = before ? `another client changed this key at revision ${before.mod_revision}` : "this key has been deleted";
    const aboutLease = leaseWarning(originalLease, before);
    const details = [diff(before, after), aboutLease && notice("warn", aboutLease)];
    throw Object.assign(new Error(`Not saved: ${what}. Overwriting would make this change:`), { details });
  }

  checkJSON();
  dialog(isNew ? "New key" : "Edit value", ({ close, keepOpenWhile }) => {
    keepOpenWhile(() => draft() !== initialDraft);
    return form([field("Key", name), field(codec.title, value), warning], [button("Cancel", close), save], () => submit(close));
  }, ".editor");
}

function deleteDialog(before) {
  const text = [
    h("p.mono", label(fromBase64(before.key))), h("p.muted", "It can be restored until the next compaction."),
    before.lease && notice("warn", `It is attached to lease ${hexID(before.lease)}, so a running client may rely on it.`),
  ];
  dialog("Delete key", ({ close }) => form(text, [button("Cancel", close), h("button.danger", "Delete")], async () => {
    if (!(await compareAndSwap([{ key: before.key, before }]))) throw new Error("Not deleted: another client changed this key.");
    close();
  }));
}

/** Return the card of a key.  Its reveal() gives it the focus, and scrolls it into view. */
export function valueCard(key, rev, signal) {
  let chosen, isLoaded = false, isRevealed = false;
  const scroll = () => card.scrollIntoView({ block: "nearest" });
  function reveal() {
    isRevealed = true;
    card.focus({ preventScroll: true });
    scroll();
  }

  function choose(format) {
    chosen = format;
    view.redraw();
  }

  function render({ record }) {
    if (isRevealed && !isLoaded) queueMicrotask(scroll); // the card grows when the value arrives
    isLoaded = true;
    const title = h("h2.mono.key", { tabIndex: 0 }, label(key, Infinity));
    if (!record) return [h(".head", title), empty(`This key does not exist${rev ? ` at revision ${rev}` : ""}`)];
    const data = fromBase64(record.value);
    const format = chosen ?? (toText(data) === null ? "Hex" : /^\s*[{[]/.test(data) && toJSON(data) ? "JSON" : "Text");
    const text = h("pre.value", scrollable("Content"),
      (data && FORMATS[format](data)) || h("i.muted", data ? "This value is not JSON." : "Empty value"));
    const tabs = Object.keys(FORMATS).map((name) => Object.assign(button(name, () => choose(name)), { ariaPressed: name === format }));
    const { version, create_revision: created, mod_revision: modified, lease } = record;
    return [
      h(".head", title, !rev && [button("Edit", () => editDialog(key, record)), button("Delete", () => deleteDialog(record))]),
      h(".body", h(".toolbar", h(".muted.grow",
        `${size(data.length)} · version ${version} · created at revision ${created}, modified at ${modified}`,
        lease && [" · ", h("a", { href: link("leases", { id: lease }) }, `lease ${hexID(lease)}`)]),
      h(".segments", tabs)), text),
    ];
  }
  const load = async () => ({ record: await read(key, rev, signal) });
  const denied = "Your roles do not allow reading this key.";
  const view = live(signal, { version: () => rev ?? revision(), load, render, denied });
  const card = h("section.card.opened", { tabIndex: -1, ariaLabel: "Details", reveal }, view);
  return card;
}
