// The application shell: routing, login, connection state, theme and keyboard shortcuts.

import { call, revision, state } from "./api.js";
import { clusterView } from "./cluster.js";
import { keysView } from "./keys.js";
import { leasesView } from "./leases.js";
import { currentRoute, field, fill, form, h, link, notice, sleep } from "./ui.js";
import { usageView } from "./usage.js";

// A view fills the page until its signal aborts.  It may return a function that takes new URL parameters.
const VIEWS = { cluster: clusterView, keys: keysView, usage: usageView, leases: leasesView };
const find = (selector) => document.querySelector(selector);
let current = null;
let needsLogin = false;

function closeDialogs() {
  for (const open of document.querySelectorAll("dialog")) open.close();
}

function route() {
  if (needsLogin || !state.overview) return;
  const [wanted, parameters] = currentRoute();
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "cluster";
  closeDialogs();
  if (current?.name === name && current.update) return current.update(parameters);
  current?.scope.abort();
  for (const tab of find("header nav").children) {
    tab.ariaCurrent = tab.hash === link(name) ? "page" : null;
    if (tab.ariaCurrent) document.title = `${tab.textContent} · twistedetcd`;
  }
  const scope = new AbortController();
  current = { name, scope, update: VIEWS[name](find("main"), parameters, scope.signal) };
}

function showLogin(reason) {
  needsLogin = true;
  current?.scope.abort();
  current = null;
  closeDialogs();
  sessionStorage.clear();
  document.body.classList.add("anonymous");
  const name = h("input", { required: true, autocomplete: "username" });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const fields = [h("h1", "Log in"), h("p.muted", reason), field("User", name), field("Password", password)];
  fill(find("main"), h(".card.login", form(fields, h("button.primary", "Log in"), async () => {
    const { token } = await call("auth/authenticate", { name: name.value, password: password.value });
    sessionStorage.setItem("token", token);
    sessionStorage.setItem("user", name.value);
    document.body.classList.remove("anonymous");
    needsLogin = false;
    await poll();
  })));
  name.focus();
}

function showProblem(text) {
  if (find("#banner").textContent !== text) fill(find("#banner"), text && notice("warn", text));
  document.body.classList.toggle("degraded", Boolean(text));
}

async function poll() {
  try {
    state.overview = await call("inspect/overview", {}, AbortSignal.timeout(5000));
  } catch (error) {
    showProblem(needsLogin ? "" : `Disconnected. ${error.message} Retrying…`);
    return;
  }
  const { header, members, leader } = state.overview;
  const user = sessionStorage.getItem("user");
  showProblem(leader ? "" : "This member has no leader. Keys are unavailable until a majority of members is reachable.");
  fill(find("#connection"), members.find((one) => one.ID === header.member_id)?.name, ` · revision ${revision()}`);
  Object.assign(find("#logout"), { hidden: !user, textContent: `Log out ${user}` });
  if (!current) route();
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  find("#theme").textContent = theme === "dark" ? "Light theme" : "Dark theme";
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea, dialog")) return;
  const view = Object.keys(VIEWS)[event.key - 1];
  const step = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1 }[event.key];
  const rows = [...document.querySelectorAll("a.row")];
  if (view) location.hash = link(view);
  else if (event.key === "/") find("input[type=search]")?.focus();
  else if (step && rows.length) rows[rows.indexOf(document.activeElement) + step]?.focus();
  else return;
  event.preventDefault();
}

state.onLoginNeeded = () => {
  const hadToken = sessionStorage.getItem("token");
  if (!needsLogin) showLogin(hadToken ? "Your session has expired." : "This cluster requires authentication.");
};
find("#logout").onclick = () => showLogin("You have logged out.");
find("#theme").onclick = () => {
  setTheme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  localStorage.setItem("theme", document.documentElement.dataset.theme);
};
setTheme(localStorage.getItem("theme") ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light"));
addEventListener("hashchange", route);
addEventListener("keydown", onKey);
for (;;) {
  if (!needsLogin && !document.hidden) await poll();
  await sleep(1000);
}
