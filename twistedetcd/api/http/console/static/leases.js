// The leases view.

import { call } from "./api.js";
import { count, fromBase64, hexID, int, label, number } from "./format.js";
import { bar, card, empty, fill, h, keyLink, link, live } from "./ui.js";

const PAGE = 20;
const KEYS_MAX = 500, FIRST_KEYS = 2;
const version = () => Math.floor(Date.now() / 3000);
const remaining = (lease) => (lease.TTL === "-1" ? "Expired" : `${number(lease.TTL)} of ${number(lease.grantedTTL)} s left`);

function details(lease) {
  if (lease.TTL === "-1") return empty("This lease has expired or was revoked");
  const keys = (lease.keys ?? []).map((key) => fromBase64(key)).sort();
  return [
    h(".head", h("h2", "Lease ", h("span.mono", hexID(lease.ID))), h("span.muted", `${count(keys.length, "key")} · ${remaining(lease)}`)),
    h(".body", bar(int(lease.TTL) / int(lease.grantedTTL))),
    keys.slice(0, KEYS_MAX).map((key) => h("a.row", { href: keyLink(key) }, h("span.mono.name", label(key)))),
    keys.length > KEYS_MAX && h(".pager.muted", `… and ${number(keys.length - KEYS_MAX)} more`),
    !keys.length && empty("No keys are attached"),
  ];
}

/** Return a lease with a line that names its first keys. */
async function summary(ID, signal) {
  try {
    const { keys = [], ...lease } = await call("lease/timetolive", { ID, keys: true }, signal);
    const names = keys.map((key) => fromBase64(key)).sort().slice(0, FIRST_KEYS).map((key) => label(key, 60)).join(", ");
    const more = keys.length > FIRST_KEYS ? ` and ${number(keys.length - FIRST_KEYS)} more` : "";
    return { ...lease, firstKeys: names + more || "No keys" };
  } catch (error) {
    if (error.status !== 403) throw error;
    return { ...(await call("lease/timetolive", { ID }, signal)), firstKeys: "No permission for its keys" };
  }
}

export function leasesView(page, { id, start }, signal) {
  const first = int(start) || 0;
  async function load() {
    const ids = ((await call("lease/leases", {}, signal)).leases ?? []).map((lease) => lease.ID).sort();
    const shown = ids.slice(first, first + PAGE).map((ID) => summary(ID, signal));
    return { total: ids.length, leases: await Promise.all(shown) };
  }
  const render = ({ total, leases }) => (!total ? empty("No leases", "Keys with a time to live appear here.") : [
    leases.map((lease) => h("a.row.lease", { href: link("leases", { id: lease.ID, start }), ariaCurrent: lease.ID === id },
      h("span.mono.name", hexID(lease.ID)), h("span.muted", remaining(lease)), h("span.mono.muted.keys", lease.firstKeys))),
    h(".pager", h("span.muted.grow", count(total, "lease")),
      first && h("a", { href: link("leases", { start: Math.max(0, first - PAGE) }) }, "Previous page"),
      first + PAGE < total && h("a", { href: link("leases", { start: first + PAGE }) }, "Next page")),
  ]);
  const denied = "This requires permission for all attached keys.";
  const loadOne = () => call("lease/timetolive", { ID: id, keys: true }, signal);
  fill(page, h(".split", card("Leases", null, live(signal, { version, load, render, denied })),
    h("section.card", id ? live(signal, { version, load: loadOne, render: details, denied }) : empty("Select a lease to see its keys"))));
}
