// The application shell: routing, login, connection state, theme and keyboard shortcuts.

import { call, revision, session, state } from "./api.js";
import { clusterView } from "./cluster.js";
import { count, time } from "./format.js";
import { keysView } from "./keys.js";
import { leasesView } from "./leases.js";
import { closeDialogs, dialog, empty, field, fill, form, h, link, notice, parseRoute, patch, sleep } from "./ui.js";
import { usageView } from "./usage.js";
import { clearWarnings, countWarnings, refreshWarnings } from "./warnings.js";

// A view fills the page until its signal aborts.  It may return a function that takes new URL parameters.
const VIEWS = { cluster: clusterView, keys: keysView, usage: usageView, leases: leasesView };
const find = (selector) => document.querySelector(selector);
const FINDING_MEMBERS = "To see which members run, use twistedetcdctl check cluster with --user and all of their endpoints.";
let current = null;
let needsLogin = false;

function setTitle(title) {
  fill(find("h1"), title);
  document.title = `${title} · twistedetcd`;
}

function route() {
  if (needsLogin || !state.overview) return;
  const [wanted, parameters] = parseRoute(location.hash);
  const name = Object.hasOwn(VIEWS, wanted) ? wanted : "cluster";
  closeDialogs();
  if (current?.name === name && current.update) return current.update(parameters);
  current?.scope.abort();
  for (const tab of find("header nav").children) {
    tab.ariaCurrent = tab.hash === link(name) ? "page" : null;
    if (tab.ariaCurrent) setTitle(tab.textContent);
  }
  const scope = new AbortController();
  current = { name, scope, update: VIEWS[name](find("#view"), parameters, scope.signal) };
}

/** Return the session of a user.  It is empty if authentication has been disabled since the form appeared. */
async function logIn(name, password) {
  try {
    return { token: (await call("auth/authenticate", { name, password })).token, user: name };
  } catch (cause) {
    if (/authentication is not enabled/i.test(cause.message)) return {};
    if (!/timed out|no leader/i.test(cause.message)) throw cause;
    throw new Error(`${cause.message} A login needs a leader. Start or reconnect a majority of the members, and try again. ${FINDING_MEMBERS}`, { cause });
  }
}

function showLogin(reason) {
  needsLogin = true;
  current?.scope.abort();
  current = null;
  closeDialogs();
  session.set({});
  clearWarnings(find("#warnings"));
  showProblem(""); // No poll runs during a login, so none would take the banner down.
  setTitle("Log in");
  document.body.classList.add("anonymous");
  const name = h("input", { required: true, autocomplete: "username" });
  const password = h("input", { type: "password", autocomplete: "current-password" });
  const fields = [h("p.muted", reason), field("User", name), field("Password", password)];
  function loginForm(onSuccess) {
    async function enter(login) {
      window.onfocus = null;
      session.set(login);
      document.body.classList.remove("anonymous");
      needsLogin = false;
      onSuccess?.();
      await poll();
    }
    // The user may have disabled authentication in another window.  A poll would notice too, but each refusal is logged.
    window.onfocus = async () => {
      const [probe] = await Promise.allSettled([call("inspect/overview")]);
      if (probe.status === "fulfilled" && needsLogin) await enter({});
    };
    return form(fields, h("button.primary", "Log in"), async () => enter(await logIn(name.value, password.value)));
  }
  // A dialog that is still open holds a draft or an outcome, so the login opens above it.
  const isCovering = Boolean(find("dialog"));
  fill(find("#view"), !isCovering && h(".card.login", h("h2", "Log in"), loginForm()));
  if (isCovering) {
    dialog("Log in", ({ close, keepOpenWhile }) => {
      keepOpenWhile(() => true);
      return loginForm(close);
    }, ".login");
  }
  name.focus();
}

function showProblem(text, isDisconnected = false) {
  if (find("#banner").textContent !== text) fill(find("#banner"), text && notice("warn", text));
  document.body.classList.toggle("degraded", Boolean(text));
  document.body.classList.toggle("disconnected", isDisconnected);
}

function showConnectedMember() {
  const { header, members, alarms } = state.overview;
  const name = members.find((one) => one.ID === header.member_id)?.name;
  const warningCount = countWarnings(header.member_id);
  find("#connection").classList.toggle("warned", Boolean(alarms) || warningCount > 0);
  find("#connection").classList.toggle("alarmed", Boolean(alarms));
  // Any member's alarm stops the writes of all, and every user may see it.
  patch(find("#connection"), name, alarms && ` · writes fail (${alarms[0].alarm})`,
    warningCount > 0 && ` · ${count(warningCount, "warning")}`, ` · revision ${revision()}`);
}

/** Say why there is no overview, and how old the one is that the page still shows. */
function showFailedPoll(error) {
  // With authentication, a member without a leader cannot even say that a login is needed.
  const lacksLeader = error.message === "No leader.";
  const age = current ? ` The figures below are from ${time(state.overviewAt)}.` : "";
  showProblem(`${lacksLeader ? "This member has no leader." : `Disconnected. ${error.message}`}${age} Retrying…`, Boolean(current));
  if (current) return;
  patch(find("#view"), lacksLeader && h(".card", empty("Without a leader, this member cannot check a login",
    `Start or reconnect a majority of the members. The console then continues by itself. ${FINDING_MEMBERS}`)));
}

async function poll() {
  try {
    state.overview = await call("inspect/overview", {}, AbortSignal.timeout(5000));
  } catch (error) {
    if (!needsLogin) showFailedPoll(error);
    return;
  }
  state.overviewAt = Date.now();
  const { leader, is_auth_disabled: isAuthDisabled } = state.overview;
  if (isAuthDisabled) session.set({});
  const { user } = session.get();
  showProblem(leader ? "" : "This member has no leader. Keys and leases are unavailable until a majority of members is reachable.");
  showConnectedMember();
  find("#logout").hidden = !user;
  patch(find("#logout"), user && `Log out ${user}`);
  if (!current) route();
  if (!needsLogin) refreshWarnings(find("#warnings"));
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  find("#theme").textContent = theme === "dark" ? "Light theme" : "Dark theme";
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("input, textarea") || find("dialog")) return;
  if (event.key.startsWith("Arrow") && event.target.matches("pre, .scroll, .key")) return; // scrolls that region
  const view = Object.keys(VIEWS)[event.key - 1];
  const step = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1 }[event.key];
  const rows = [...document.querySelectorAll("a.row")];
  // Opening a key moves the focus to its value, from where the steps continue at the key's row.
  const row = event.target.closest(".opened") ? find("a.row[aria-current=true]") : document.activeElement;
  if (view) location.hash = link(view);
  else if (event.key === "Tab" && event.shiftKey && row && event.target.matches(".opened")) row.focus();
  else if (event.key === "/") find("input[type=search]")?.focus();
  else if (step && rows.length) rows[rows.indexOf(row) + step]?.focus();
  else return;
  event.preventDefault();
}

state.onLoginNeeded = () => {
  const hadToken = session.get().token;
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
