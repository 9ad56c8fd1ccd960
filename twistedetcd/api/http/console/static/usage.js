// The usage view: space by prefix, and load by client.

import { call, mayHideKeys } from "./api.js";
import { count, fromBase64, int, label, number, size, time } from "./format.js";
import { bar, breadcrumbs, button, card, empty, fill, h, keyLink, link, live, nothingReadable, notice, table } from "./ui.js";

function space({ rows, total, omitted, isHidden }) {
  if (!rows) return isHidden ? nothingReadable("keys") : empty("No keys under this prefix");
  const largest = int(rows[0].live_bytes) + int(rows[0].history_bytes);
  const figures = (row) => [number(row.keys), size(row.live_bytes), size(row.history_bytes)];
  const legend = h(".legend", h("span", "Live"), h("span", "History, which compaction frees"));
  return table(["Prefix", legend, "Keys", "Live", "History"], [
    ...rows.map((row) => {
      const prefix = fromBase64(row.prefix), href = prefix.endsWith("/") && row.prefix !== total.prefix ? link("usage", { prefix }) : keyLink(prefix);
      const chart = bar(int(row.live_bytes) / largest, int(row.history_bytes) / largest);
      return [h("a.mono.name", { href }, label(prefix)), chart, ...figures(row)];
    }),
    [h("strong", "Total"), omitted && h("span.muted", `Includes ${count(omitted, "smaller row")}`),
      ...figures(total).map((text) => h("strong", text))],
  ], 2);
}

const clients = ({ clients: rows = [], missing_members: missing }) => [
  missing && notice("warn", `No report from ${missing.join(", ")}.`),
  table(["Address", "User", "Member", "Requests/s", "In/s", "Out/s", "Watches", "Total requests"], rows.map((row) => [
    h("span.mono", row.address, row.last_port && h("span.muted", { title: "Port of the latest request" }, `:${row.last_port}`)),
    row.user ?? h("span.muted", "anonymous"), row.member, number(row.requests_per_second),
    size(row.received_bytes_per_second), size(row.sent_bytes_per_second), number(row.watches), number(row.requests),
  ]), 3),
];

export function usageView(page, { prefix = "" }, signal) {
  // A measurement reads every record under the prefix, so only Refresh repeats it.
  async function load() {
    const measuredAt = Date.now();
    const usage = await call("inspect/usage", { prefix: btoa(prefix), limit: 20 }, signal);
    return { ...usage, measuredAt, isHidden: !usage.rows && (await mayHideKeys(prefix, true, signal)) };
  }
  const render = (usage) => [h(".measured.muted", `Measured at ${time(usage.measuredAt)}`), space(usage)];
  const chart = live(signal, { load, render });
  chart.classList.add("space");
  fill(page, h(".stack.usage",
    h(".toolbar", breadcrumbs(prefix, (path) => link("usage", { prefix: path }))),
    card("Space by prefix", [h("a", { href: link("keys", { prefix }) }, "Browse keys"), button("Refresh", chart.reload)], chart),
    card("Load by client", h("span.muted", "All members, sampled every second"), live(signal, {
      version: Date.now, backoff: 0, load: () => call("inspect/top", {}, signal), render: clients,
      denied: "Viewing clients requires the root role.",
    }))));
}
