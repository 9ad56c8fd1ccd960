// The warnings of all members, at the top of every view.

import { call, session, state } from "./api.js";
import { hexID } from "./format.js";
import { h, notice, patch } from "./ui.js";

const POLL_MS = 3000, DENIED_MS = 60000;
const OUTAGES = ["no_leader", "alarm", "storage_stalled", "damage"];
let due = 0, askedWith;

/** Return the members' reports, or null if this user may not read them. */
async function load() {
  try {
    return (await call("inspect/warnings", {}, AbortSignal.timeout(5000))).members;
  } catch (error) {
    if (error.status === 403) return null;
    return [{ name: "Console", warnings: [{ kind: "unknown", message: `The warnings cannot be loaded. ${error.message}` }] }];
  }
}

/** The overview has the pending actions for a user without the root role, and of an earlier release. */
const pendingActions = (reports) => state.overview.members
  .filter(({ ID }) => !reports || reports.find((one) => one.ID === ID)?.is_unchecked)
  .map((member) => ({ ...member, warnings: member.pending_actions?.map((message) => ({ kind: "pending_action", message })) }));

/** Show a warning that several members report once, with all their names. */
function render(reports) {
  const byMessage = new Map();
  for (const { ID, name, warnings = [] } of reports) {
    for (const { kind, message } of warnings) {
      byMessage.set(message, { kind, names: [...(byMessage.get(message)?.names ?? []), name ?? hexID(ID)] });
    }
  }
  const withCode = (message) => message.split("`").map((part, at) => (at % 2 ? h("code.mono", part) : part));
  return Array.from(byMessage, ([message, { kind, names }]) =>
    notice(OUTAGES.includes(kind) ? "bad" : "warn", h("strong", `${names.join(", ")}: `), withCode(message)));
}

/** Reload the warnings if that is due, or if the user has changed. */
export async function refreshWarnings(element) {
  const { token } = session.get();
  if (performance.now() >= due || token !== askedWith) {
    [due, askedWith] = [Infinity, token];
    const reports = await load();
    if (token !== session.get().token) return;
    [state.warnings, due] = [reports, performance.now() + (reports ? POLL_MS : DENIED_MS)];
  }
  patch(element, render([...(state.warnings ?? []), ...pendingActions(state.warnings)]));
}

/** Forget the warnings, which the next user may not be allowed to see. */
export function clearWarnings(element) {
  [state.warnings, due] = [[], 0];
  element.replaceChildren();
}
