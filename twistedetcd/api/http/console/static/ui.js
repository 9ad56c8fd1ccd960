// Shared components.  Strings only ever become text nodes.

import { escapeBytes, label } from "./format.js";

const nodes = (children) => children.flat(Infinity).filter(Boolean);
export const fill = (element, ...children) => element.replaceChildren(...nodes(children));
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Create an element from "tag.class.class", optional properties, and children; falsy children are skipped. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes);
  if (children[0]?.constructor === Object) Object.assign(element, children.shift());
  element.append(...nodes(children));
  return element;
}

/** Return the URL of a view.  Parameters are byte strings, and empty ones are omitted. */
export function link(view, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  const query = pairs.map(([name, value]) => `${name}=${escapeBytes(String(value), /[^\w./-]/g, "%")}`).join("&");
  return `#/${view}${query && "?" + query}`;
}

export function currentRoute() {
  const [view, query = ""] = location.hash.slice(2).split("?");
  const decode = (text) => text.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
  return [view, Object.fromEntries(query.split("&").map((pair) => pair.split("=").map(decode)))];
}

export const keyLink = (key) => link("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });
export const button = (text, onclick, style = "") => h(`button${style}`, { type: "button", onclick }, text);
export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);
export const notice = (tone, ...text) => h(`.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, text);
export const empty = (title, hint) => h(".empty", h("strong", title), hint && h("span", hint));
export const card = (title, actions, ...body) => h("section.card", h(".head", h("h2", title), actions), body);
export const field = (name, input) => h("label.field", h("span", name), input);

/** Create a table.  Columns from `firstNumeric` on are aligned to the right. */
export function table(heads, rows, firstNumeric = Infinity) {
  const row = (tag, cells) => h("tr", cells.map((cell, at) => h(at < firstNumeric ? tag : `${tag}.numeric`, cell)));
  return h(".scroll", h("table", h("thead", row("th", heads)), h("tbody", rows.map((cells) => row("td", cells)))));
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
  let path = "";
  const parts = prefix.match(/[^][^/]*\/?/g) ?? [];
  return h("nav.crumbs", { ariaLabel: "Prefix" }, h("a", { href: hrefOf("") }, "All keys"),
    parts.map((part) => h("a.mono", { href: hrefOf((path += part)) }, label(part, 40))));
}

/**
 * Return an element that shows render(await load()), and reloads whenever version() changes or on reload().
 *
 * After a load it pauses for `backoff` times as long as that took, so an open tab costs the member little.
 */
export function live(signal, { load, render, version = () => 0, backoff = 10, denied }) {
  const element = h(".live", h(".empty", "Loading…"));
  let loaded, shown, due = 0;
  element.reload = () => {
    [loaded, due] = [undefined, 0];
    show(null, () => h(".empty", "Loading…"));
  };

  function show(identity, content) {
    if (identity === shown) return;
    const controls = () => [...element.querySelectorAll("a, button, summary")];
    const focused = controls().indexOf(document.activeElement);
    fill(element, content());
    shown = identity;
    controls()[focused]?.focus({ preventScroll: true });
  }

  async function refresh() {
    loaded = version();
    const began = performance.now();
    try {
      const data = await load();
      show(JSON.stringify({ ...data, header: null }), () => render(data));
      if (loaded !== undefined) due = performance.now() + backoff * (performance.now() - began - 200);
    } catch (error) {
      show(error.message, () => (error.status === 403 ? empty("Permission denied", denied) : notice("bad", error.message)));
      if (error.isTransient) loaded = undefined;
      due = performance.now() + (error.status === 403 ? 10000 : 1000);
    }
  }

  (async () => {
    while (!signal.aborted) {
      if (loaded !== version() && performance.now() >= due && !document.hidden) await refresh();
      await sleep(100);
    }
  })();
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
    }
    buttons.disabled = false;
  }
  return h("form", { onsubmit }, content, problem, buttons);
}

/** Open a modal dialog with content(close, signal); the signal aborts when it closes. */
export function dialog(title, content) {
  const closed = new AbortController();
  const element = h("dialog", { ariaLabel: title, onclose: () => { closed.abort(); element.remove(); } });
  fill(element, h("h2", title), content(() => element.close(), closed.signal));
  document.body.append(element);
  element.showModal();
}
