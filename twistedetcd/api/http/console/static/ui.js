// Shared components.  Strings only ever become text nodes.

import { state } from "./api.js";
import { count, escapeBytes, fromBase64, label, time } from "./format.js";
import { patchChildren } from "./patch.js";

const nodes = (children) => children.flat(Infinity).filter(Boolean);
export const fill = (element, ...children) => element.replaceChildren(...nodes(children));
/** Like fill(), but keep the focus, selection and scroll positions. */
export const patch = (element, ...children) => patchChildren(element, h("", children));
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Create an element from "tag.class.class", optional properties, and children; falsy children are skipped. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(children[0]?.constructor === Object ? children.shift() : {})) {
    // A handler that returns false cancels its event, so `condition && action()` would do that by accident.
    element[name] = name.startsWith("on") && value ? (event) => void value(event) : value;
  }
  element.append(...nodes(children));
  return element;
}

/** Return the URL of a view.  Parameters are byte strings, and empty ones are omitted. */
export function link(view, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  const query = pairs.map(([name, value]) => `${name}=${escapeBytes(String(value), /[^\w./-]/g, "%")}`).join("&");
  return `#/${view}${query && `?${query}`}`;
}

export function parseRoute(hash) {
  const [view, query = ""] = hash.slice(2).split("?");
  const decode = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  return [view, Object.fromEntries(query.split("&").map((pair) => pair.split("=").map(decode)))];
}

export const keyLink = (key) => link("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });
export const button = (text, onclick, style = "") => h(`button${style}`, { type: "button", onclick }, text);
export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);
export const notice = (tone, ...text) => h(`.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, text);
export const empty = (title, hint) => h(".empty", h("strong", title), hint && h("span", hint));
/** An empty result for a range of which mayHideKeys() is true. */
export const nothingReadable = (noun) => empty(`No ${noun} that you may read`, "Your roles may hide others.");
export const card = (title, actions, ...body) => h("section.card", h(".head", h("h2", title), actions), body);
/** Return the properties that let the keyboard scroll an element. */
export const scrollable = (name) => ({ tabIndex: 0, role: "group", ariaLabel: name });
export const checkbox = (text, properties) => h("label.check", h("input", { type: "checkbox", ...properties }), text);
export const field = (name, input) => h("label.field", h("span", name), input);

const nameOf = ({ key, reason }) => label(fromBase64(key), Infinity) + (reason ? `: ${reason}` : "");
export const nameLine = (record) => h(".mono.name", nameOf(record));

/** Render the first `most` records or writes, and let the user expand the names of the rest. */
export const listed = (records, most, render, noun) => [
  records.slice(0, most).map(render),
  records.length > most && h("details", { ontoggle: ({ target }) => target.scrollIntoView({ block: "nearest" }) },
    h("summary", `Show ${count(records.length - most, `more ${noun}`)}`),
    h("pre.value", scrollable("More keys"), records.slice(most).map(nameOf).join("\n"))),
];
const NAMES_MAX = 5;
export const keysNotice = (tone, records, text) =>
  records.length && notice(tone, `${count(records.length, "key")} ${text}`, listed(records, NAMES_MAX, nameLine, "key"));

/** Create a table.  Columns from `firstNumeric` on are aligned to the right. */
export function table(heads, rows, firstNumeric = Infinity) {
  function row(tag, cells) {
    const element = h("tr", cells.map((cell, at) => h(at < firstNumeric ? tag : `${tag}.numeric`, cell)));
    return Object.assign(element, { identity: element.firstChild.textContent });
  }
  return h(".scroll", scrollable("Table"), h("table", h("thead", row("th", heads)), h("tbody", rows.map((cells) => row("td", cells)))));
}

/** Create a stacked bar from fractions of its width. */
export function bar(...fractions) {
  return h(".bar", fractions.map((fraction) => {
    const part = h("span");
    part.style.width = fraction ? `max(2px, ${Math.min(fraction, 1) * 100}%)` : 0;
    return part;
  }));
}

export function breadcrumbs(prefix, hrefOf) {
  const parts = prefix.match(/.[^/]*\/?/gs) ?? [];
  return h("nav.crumbs", { ariaLabel: "Prefix" }, h("a", { href: hrefOf("") }, "All keys"),
    parts.map((part, index) => h("a.mono", { href: hrefOf(parts.slice(0, index + 1).join("")) }, label(part, 40))));
}

/** Return an element whose show(identity, build) rebuilds it only if the identity has changed. */
export function region(selector, signal) {
  let shown, scope;
  signal.addEventListener("abort", () => scope?.abort());
  return h(selector, {
    show(identity, build) {
      if (JSON.stringify(identity) === shown) return;
      shown = JSON.stringify(identity);
      scope?.abort();
      scope = new AbortController();
      fill(this, build(scope.signal));
    },
  });
}

/** Create a search field that calls onSearch(text) once the typing pauses. */
export function searchField(ariaLabel, hint, onSearch, signal) {
  let typing;
  function oninput({ target }) {
    clearTimeout(typing);
    typing = setTimeout(() => signal.aborted || onSearch(target.value), 250);
  }
  return h("input", { type: "search", ariaLabel, placeholder: `${hint}  ( / )`, oninput });
}

const PAUSE_MS_MAX = 5000, OLD_MS = 5000;

/**
 * Return an element that shows render(await load()), and reloads whenever version() changes, after an error, or on reload().
 *
 * redraw() renders the same data again, and replace(data) renders data that is newer than any load in flight.
 *
 * After a load it pauses for `backoff` times as long as that took, so an open tab costs the member little.
 * The pause has a limit, because a slow load may only have waited for a leader.
 *
 * Content that follows a version() says how old it is once it has not been current for a while.  It was current when
 * it arrived, or at its `asOf` time, and stays so while a member with a leader reports that version() is the same.
 */
export function live(signal, { load, render, version, backoff = 10, denied }) {
  const element = h(".live", h(".empty", "Loading…"));
  let loaded, shown, content, due = 0, reloads = 0, isLoading = false, currentAt = null, ageNote = "";
  const isHeldBack = () => element.classList.contains("held");
  function draw() {
    const isComplete = patchChildren(element, h("", ageNote && h(".age.warn", ageNote), content()), true);
    element.classList.toggle("held", !isComplete);
  }
  element.redraw = () => {
    getSelection().removeAllRanges();
    draw();
  };
  element.reload = () => {
    [loaded, due, reloads] = [undefined, 0, reloads + 1];
    [currentAt, ageNote] = [null, ""];
    [shown, content] = [null, () => h(".empty", "Loading…")];
    element.redraw();
  };
  element.replace = (data) => {
    [loaded, due, reloads] = [undefined, 0, reloads + 1];
    show(JSON.stringify(data), () => render(data));
  };

  function show(identity, build) {
    if (identity === shown) return;
    [shown, content] = [identity, build];
    draw();
  }

  async function refresh() {
    loaded = version?.() ?? 0;
    const began = performance.now(), reloadsBefore = reloads;
    try {
      const data = await load();
      if (reloads !== reloadsBefore) return;
      show(JSON.stringify({ ...data, header: null }), () => render(data));
      currentAt = version && (data.asOf ?? Date.now());
      due = performance.now() + Math.min(PAUSE_MS_MAX, backoff * (performance.now() - began - 200));
    } catch (error) {
      if (reloads !== reloadsBefore) return;
      show(error.message, () => (error.status === 403 ? empty("Permission denied", denied ?? error.message) : notice("bad", error.message)));
      [currentAt, loaded] = [null, undefined];
      due = performance.now() + (error.status === 403 ? 10000 : 1000);
    }
  }

  function showAge() {
    const note = currentAt && Date.now() - currentAt > OLD_MS ? `Not updated since ${time(currentAt)}` : "";
    if (note === ageNote) return;
    ageNote = note;
    draw();
  }

  function tick() {
    if (document.hidden) return;
    const hasChanged = loaded !== (version?.() ?? 0);
    if (currentAt && !hasChanged && !isLoading && state.overview.leader) currentAt = Math.max(currentAt, state.overviewAt);
    showAge();
    if (!hasChanged || isLoading || performance.now() < due) return;
    isLoading = true;
    refresh().finally(() => (isLoading = false));
  }

  document.addEventListener("selectionchange", () => isHeldBack() && draw(), { signal });
  const timer = setInterval(tick, 100);
  signal.addEventListener("abort", () => clearInterval(timer));
  tick();
  return element;
}

/** Create a form that shows the error if `submit` fails. */
export function form(content, actions, submit) {
  const problem = h(""), buttons = h("fieldset.actions", actions);
  async function onsubmit(event) {
    event.preventDefault();
    fill(problem);
    buttons.disabled = true;
    try {
      await submit();
    } catch (error) {
      fill(problem, notice("bad", error.message), error.details);
      buttons.scrollIntoView({ block: "nearest" });
    }
    buttons.disabled = false;
  }
  return h("form", { onsubmit }, content, problem, buttons);
}

const dialogs = () => [...document.querySelectorAll("dialog")];
addEventListener("beforeunload", (event) => dialogs().some((one) => one.mustStay()) && event.preventDefault());

/** Close the dialogs that have nothing to lose. */
export function closeDialogs() {
  for (const one of dialogs()) if (!one.mustStay()) one.discard();
}

/**
 * Open a modal dialog with content({close, signal, keepOpenWhile, onEscape}); the signal aborts when it closes.
 *
 * While the condition given to keepOpenWhile() holds, only close() closes it: not Escape, navigation or a login.
 * Escape then calls the function given to onEscape().
 */
export function dialog(title, content, style = "") {
  const closed = new AbortController();
  function close() {
    closed.abort();
    element.close();
    element.remove();
  }
  const element = h(`dialog${style}`, {
    ariaLabel: title, mustStay: () => false, discard: close,
    oncancel(event) {
      if (!element.mustStay()) return;
      event.preventDefault();
      element.escape?.();
    },
    // Browsers ignore preventDefault() for a second Escape in a row.
    onclose: () => (!closed.signal.aborted && element.mustStay() ? element.showModal() : close()),
  });
  // The second click of a double click would hit whichever button the first one has brought under the pointer.
  element.addEventListener("click", (event) => {
    if (event.detail < 2 || !event.target.closest("button")) return;
    event.preventDefault();
    event.stopPropagation();
  }, { capture: true });
  // Likewise, an Enter that is held down would press whichever button gets the focus next, and so close a report unread.
  element.addEventListener("keydown", (event) => {
    if (event.repeat && event.key === "Enter" && !event.target.matches("textarea")) event.preventDefault();
  });
  const keepOpenWhile = (condition) => (element.mustStay = condition), onEscape = (action) => (element.escape = action);
  fill(element, h("h2", title), content({ close, signal: closed.signal, keepOpenWhile, onEscape }));
  document.body.append(element);
  element.showModal();
}
