// Viewing, editing and deleting one key.  Every write is a compare-and-swap.

import { call, compareAndSwap, ownWrites, revision } from "./api.js";
import { diff } from "./diff.js";
import { fromBase64, fromHex, fromText, label, leaseID, size, toHex, toJSON, toText } from "./format.js";
import { isSame } from "./plan.js";
import { button, dialog, empty, field, fill, h, keyLink, link, live, notice, patch, scrollable } from "./ui.js";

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
  if (current?.lease) return `The key is now attached to lease ${leaseID(current.lease)}, and will expire with it.`;
  return `The key is no longer attached to lease ${leaseID(original)}. Overwriting stores it without a lease, so it will never expire.`;
}

/**
 * Open a dialog that writes one key, and closes once the key is as intended.
 *
 * prepare(record) returns the write that replaces a record.  explain(write, current, isUnconfirmed) returns the
 * notices for a conflict.  The `submit` button only ever replaces the record `before`.  Overriding a conflict takes
 * the button named `override`, which appears elsewhere and replaces only the record that is shown beside it.
 * The notices follow the form's fields, so they describe the write that this button would make.
 */
function writeDialog({ title, style, content, submit, override, busy, before, prepare, explain, hasDraft, onDone }) {
  dialog(title, ({ close, keepOpenWhile, onEscape }) => {
    let waiting = null, conflict = null, isUnconfirmed = false;
    const status = h(""), stopWaiting = () => waiting?.abort(new Error("You stopped waiting."));
    const cancel = button("Cancel", () => (waiting ? stopWaiting() : close())), actions = h(".actions", cancel, submit);
    keepOpenWhile(() => waiting || hasDraft?.());
    onEscape(stopWaiting);

    function showConflict() {
      if (!conflict) return;
      try {
        const write = prepare(conflict.current);
        fill(status, write.key === conflict.key && [
          explain(write, conflict.current, isUnconfirmed),
          override && h("p", h("button.danger", { isOverride: true, shown: conflict.current }, override)),
        ]);
      } catch (error) {
        fill(status, notice("bad", error.message));
      }
    }

    async function attempt(write) {
      const { found } = await compareAndSwap([write], waiting.signal), current = found?.get(write.key);
      // After a lost response, the change that the comparison finds is the dialog's own.
      if (!found || isSame(current, write.after)) {
        close();
        return onDone?.(write);
      }
      conflict = { key: write.key, current };
      showConflict();
    }

    async function onsubmit(event) {
      event.preventDefault();
      waiting = new AbortController();
      conflict = null;
      submit.disabled = true;
      fill(cancel, "Stop");
      fill(status, notice("plain", busy));
      try {
        await attempt(prepare(event.submitter?.isOverride ? event.submitter.shown : before));
      } catch (error) {
        isUnconfirmed ||= error.isOutcomeUnknown;
        const advice = `The outcome is unknown: the change may have been applied, or may still be. Press ${submit.textContent} again to make sure.`;
        fill(status, notice("bad", error.message), isUnconfirmed && notice("warn", advice));
      }
      waiting = null;
      submit.disabled = false;
      fill(cancel, isUnconfirmed ? "Close" : "Cancel");
      actions.scrollIntoView({ block: "nearest" });
    }
    return h("form", { onsubmit, oninput: showConflict }, content, status, actions);
  }, style);
}

/** Say who has replaced the record that a dialog began with by the record `current`. */
function describeChange(current, isUnconfirmed) {
  if (!current) return "this key has been deleted";
  return `${isUnconfirmed ? "your earlier attempt or " : ""}another client changed this key at revision ${current.mod_revision}`;
}

/** Edit the record `before` of a key.  Without one, create a key under the prefix `key`. */
export function editDialog(key, before) {
  const isNew = !before, codec = codecFor(fromBase64(before?.value));
  const name = h("input.mono", { value: isNew ? toText(key) : label(key), required: true, disabled: !isNew });
  const value = h("textarea.mono", { value: codec.text, spellcheck: false, oninput: checkJSON });
  const warning = h("");
  const draft = () => JSON.stringify([name.value, value.value]), initialDraft = draft();
  const wasJSON = /^\s*[{[]/.test(codec.text) && !jsonProblem(codec.text);

  function checkJSON() {
    const problem = (wasJSON || /^\s*(\{|\[\s*[{"])/.test(value.value)) && jsonProblem(value.value);
    patch(warning, problem && notice("warn", `This is not valid JSON: ${problem}`));
  }

  function prepare(seen) {
    const after = { value: btoa(codec.encode(value.value)), lease: seen?.lease };
    return { key: btoa(isNew ? fromText(name.value) : key), before: seen, after };
  }

  function explain({ after }, current, isUnconfirmed) {
    if (isNew) return notice("bad", `This key already exists${isUnconfirmed ? ", possibly from your earlier attempt" : ""}.`);
    const aboutLease = leaseWarning(before.lease, current);
    return [
      notice("bad", `Not saved: ${describeChange(current, isUnconfirmed)}. Overwriting would make this change:`),
      diff(current, after), aboutLease && notice("warn", aboutLease),
    ];
  }

  checkJSON();
  writeDialog({
    title: isNew ? "New key" : "Edit value", style: ".editor", content: [field("Key", name), field(codec.title, value), warning],
    submit: h("button.primary", "Save"), override: !isNew && "Overwrite", busy: "Saving…", before, prepare, explain,
    hasDraft: () => draft() !== initialDraft,
    onDone(write) {
      if (isNew) location.hash = keyLink(fromBase64(write.key));
    },
  });
}

function deleteDialog(before) {
  const leaseNotice = ({ lease }) => lease && notice("warn", `It is attached to lease ${leaseID(lease)}, so a running client may rely on it.`);
  writeDialog({
    title: "Delete key", submit: h("button.danger", "Delete"), override: "Delete anyway", busy: "Deleting…", before,
    content: [
      h("p.mono", label(fromBase64(before.key), Infinity)), diff(before),
      h("p.muted", "It can be restored until the next compaction."), leaseNotice(before),
    ],
    prepare: (seen) => ({ key: before.key, before: seen }),
    explain: (_, current, isUnconfirmed) => [
      notice("bad", isUnconfirmed ? "Your earlier attempt may have been applied, but another" : "Not deleted: another",
        ` client changed this key at revision ${current.mod_revision}:`),
      diff(before, current), current.lease !== before.lease && leaseNotice(current),
    ],
  });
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
        lease && [" · ", h("a", { href: link("leases", { id: lease }) }, `lease ${leaseID(lease)}`)]),
      h(".segments", tabs)), text),
    ];
  }
  const load = async () => ({ record: await read(key, rev, signal) });
  const denied = "Your roles do not allow reading this key.";
  const view = live(signal, { version: () => rev ?? revision(), load, render, denied });
  // Otherwise, Edit would open the earlier record until the next load, and Save would conflict with the user's own write.
  ownWrites.addEventListener("records", ({ detail }) => {
    if (!rev && detail.has(btoa(key))) view.replace({ record: detail.get(btoa(key)) });
  }, { signal });
  const card = h("section.card.opened", { tabIndex: -1, ariaLabel: "Details", reveal }, view);
  return card;
}
