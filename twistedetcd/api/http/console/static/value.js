// Viewing, editing and deleting one key.  Every write is a compare-and-swap.

import { call, compareAndSwap, revision } from "./api.js";
import { diff } from "./diff.js";
import { fromBase64, fromHex, fromText, hexID, label, size, toHex, toJSON, toText } from "./format.js";
import { button, dialog, empty, field, fill, form, h, keyLink, link, live } from "./ui.js";

const FORMATS = { Text: (data) => toText(data) ?? label(data, Infinity), JSON: toJSON, Hex: toHex };
const read = async (key, rev, signal) => (await call("kv/range", { key: btoa(key), revision: rev }, signal)).kvs?.[0];

/** Edit the record `before` of a key.  Without one, create a key under the prefix `key`. */
export function editDialog(key, before) {
  const isNew = !before, data = fromBase64(before?.value), isHex = toText(data) === null;
  const name = h("input.mono", { value: isNew ? toText(key) : label(key), required: true, disabled: !isNew });
  const value = h("textarea.mono", { value: isHex ? toHex(data) : toText(data), rows: 10, spellcheck: false });
  const save = h("button.primary", "Save");
  const fields = [field("Key", name), field(isHex ? "Value (hexadecimal)" : "Value", value)];
  dialog(isNew ? "New key" : "Edit value", (close) => form(fields, [button("Cancel", close), save], async () => {
    const target = isNew ? fromText(name.value) : key;
    const after = { value: btoa((isHex ? fromHex : fromText)(value.value)), lease: before?.lease };
    if (await compareAndSwap([{ key: btoa(target), before, after }])) {
      if (isNew) location.hash = keyLink(target);
      return close();
    }
    if (isNew) throw new Error("This key already exists.");
    before = await read(key);
    fill(save, "Overwrite");
    const what = before ? `changed this key at revision ${before.mod_revision}` : "deleted this key";
    const message = `Not saved: another client ${what}. Overwriting would make this change:`;
    throw Object.assign(new Error(message), { details: diff(before, after) });
  }));
}

function deleteDialog(before) {
  const text = [h("p.mono", label(fromBase64(before.key))), h("p.muted", "It can be restored until the next compaction.")];
  dialog("Delete key", (close) => form(text, [button("Cancel", close), h("button.danger", "Delete")], async () => {
    if (!(await compareAndSwap([{ key: before.key, before }]))) throw new Error("Not deleted: another client changed this key.");
    close();
  }));
}

export function valueCard(key, rev, signal) {
  let chosen;
  function render({ record }) {
    const title = h("h2.mono.key", label(key, Infinity));
    if (!record) return [h(".head", title), empty(`This key does not exist${rev ? ` at revision ${rev}` : ""}`)];
    const data = fromBase64(record.value), text = h("pre.value", { tabIndex: 0 });
    const tabs = Object.keys(FORMATS).map((name) => button(name, () => show((chosen = name))));
    function show(name) {
      fill(text, (data && FORMATS[name](data)) || h("i.muted", data ? "This value is not JSON." : "Empty value"));
      for (const tab of tabs) tab.ariaPressed = tab.textContent === name;
    }
    show(chosen ?? (toText(data) === null ? "Hex" : /^\s*[{[]/.test(data) && toJSON(data) ? "JSON" : "Text"));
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
  return h("section.card", live(signal, { version: () => rev ?? revision(), load, render, denied }));
}
