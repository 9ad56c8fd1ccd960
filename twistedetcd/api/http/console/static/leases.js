// The leases view.

import { call } from "./api.js";
import { count, fromBase64, fromText, hexID, int, label, leaseID, number, toText } from "./format.js";
import { bar, empty, fill, h, keyLink, link, live, region, scrollable, searchField } from "./ui.js";

const PAGE = 20;
const KEYS_MAX = 500, FIRST_KEYS = 2;
const version = () => Math.floor(Date.now() / 3000);
const denied = "This requires permission for all attached keys.";

function remaining({ TTL, grantedTTL }) {
  if (TTL === "-1") return "Expired";
  // A new leader gives each lease more time than its TTL.
  return int(TTL) > int(grantedTTL) ? `${number(TTL)} s left` : `${number(TTL)} of ${number(grantedTTL)} s left`;
}

/** Return the IDs that a text can stand for: first in hexadecimal, as the page and etcdctl print them, and then in decimal, as in JSON. */
function possibleIDs(text) {
  const [, sign, digits] = text.match(/^(-?)([0-9a-f]{1,20})$/) ?? [];
  if (!digits) return [];
  const magnitudes = [BigInt(`0x${digits}`), /^\d+$/.test(digits) && BigInt(digits)].filter((one) => one && one < 2n ** 64n);
  return [...new Set(magnitudes.map((one) => String(BigInt.asIntN(64, sign ? -one : one))))];
}

/** Return the IDs that an address can name: in decimal, as in links, and then as the page prints them.  Only 16 digits can be both. */
const addressedIDs = (text = "") => possibleIDs(text).filter((id) => id === text || leaseID(id) === text).reverse();

/** Return the ID that the search names, or else all IDs that contain it.  Only the latter needs permission for all leases. */
async function findIDs(search, signal) {
  const text = search.trim().toLowerCase().replace(/^(-?)0x/, "$1");
  const named = await Promise.all(possibleIDs(text).map((ID) => call("lease/timetolive", { ID }, signal)));
  const existing = named.filter(({ TTL }) => TTL !== "-1");
  if (existing.length) return existing.map(({ ID }) => ID);
  const { leases = [] } = await call("lease/leases", {}, signal);
  return leases.map(({ ID }) => ID).filter((id) => leaseID(id).includes(text) || hexID(id).includes(text)).sort();
}

function details(lease) {
  if (lease.TTL === "-1") return empty("This lease has expired or was revoked");
  const keys = (lease.keys ?? []).map((key) => fromBase64(key)).sort();
  return [
    h(".head", h("h2", "Lease ", h("span.mono", leaseID(lease.ID))), h("span.muted", `${count(keys.length, "key")} · ${remaining(lease)}`)),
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

function leaseList({ start, search = "" }, selected, signal) {
  const href = (changes) => link("leases", { search, start, ...changes });
  async function load() {
    const ids = await findIDs(search, signal);
    // If the leases of the chosen page have expired, the last page takes its place.
    const first = Math.max(0, Math.min(int(start) || 0, PAGE * Math.floor((ids.length - 1) / PAGE)));
    const shown = ids.slice(first, first + PAGE).map((ID) => summary(ID, signal));
    return { first, total: ids.length, leases: await Promise.all(shown) };
  }
  function row(lease) {
    const onclick = () => selected().includes(lease.ID) && reveal(); // the URL stays the same, so no update follows
    return h("a.row.lease", { href: href({ id: lease.ID }), leaseID: lease.ID, onclick, ariaCurrent: selected().includes(lease.ID) },
      h("span.mono.name", leaseID(lease.ID)), h("span.muted", remaining(lease)), h("span.mono.muted.keys", lease.firstKeys));
  }
  function render({ first, total, leases }) {
    if (!total && search) return empty("No matching lease", "Search matches IDs. The lease may have expired.");
    if (!total) return empty("No leases", "Keys with a time to live appear here.");
    return [
      leases.map(row),
      h(".pager", h("span.muted.grow", count(total, "lease")),
        first && h("a", { href: href({ start: Math.max(0, first - PAGE) }) }, "Previous page"),
        first + PAGE < total && h("a", { href: href({ start: first + PAGE }) }, "Next page")),
    ];
  }
  const advice = search ? "No lease has exactly this ID." : "Search for a lease by its whole ID.";
  return live(signal, { version, load, render, denied: `${advice} Listing leases requires permission for all attached keys.` });
}

function leaseCard(ids, isRequested, signal) {
  if (!ids.length) return h("section.card", empty("Select a lease to see its keys", isRequested && "The address does not contain a valid lease ID: use the decimal ID, or all 16 hexadecimal digits."));
  async function load() {
    const leases = await Promise.all(ids.map((ID) => call("lease/timetolive", { ID, keys: true }, signal)));
    return leases.find(({ TTL }) => TTL !== "-1") ?? leases[0];
  }
  return h("section.card.opened", { tabIndex: -1, ariaLabel: "Details" }, live(signal, { version, load, render: details, denied }));
}

function reveal() {
  const card = document.querySelector(".opened");
  card.focus({ preventScroll: true });
  card.scrollIntoView({ block: "nearest" });
}

export function leasesView(page, initial, signal) {
  let parameters, ids;
  const list = Object.assign(region(".rows", signal), scrollable("Leases")), opened = region(".stack", signal);
  const search = searchField("Search leases", "Search by ID",
    (text) => location.replace(link("leases", { id: parameters.id, search: fromText(text) })), signal);

  function update(changed) {
    const previousID = parameters?.id;
    parameters = changed;
    ids = addressedIDs(parameters.id);
    if (document.activeElement !== search) search.value = toText(parameters.search ?? "");
    list.show([parameters.start, parameters.search], (scope) => leaseList(parameters, () => ids, scope));
    for (const row of list.querySelectorAll("a.row")) row.ariaCurrent = ids.includes(row.leaseID);
    opened.show([parameters.id], (scope) => leaseCard(ids, Boolean(parameters.id), scope));
    if (ids.length && parameters.id !== previousID) reveal();
  }

  fill(page, h(".split", h("section.card", h(".head", search), list), opened));
  update(initial);
  return update;
}
