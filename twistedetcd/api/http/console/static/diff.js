// A line diff of the values of two records.

import { count, fromBase64, toHex, toJSON, toText } from "./format.js";
import { h, scrollable } from "./ui.js";

const LINES_MAX = 200;
const CELLS_MAX = 1e6;

/** Return [kind, line] pairs from the longest common subsequence, or a full replacement if that is too costly. */
function edits(olds, news) {
  const tagged = (kind, lines) => lines.map((line) => [kind, line]);
  if (olds.length * news.length > CELLS_MAX) return [...tagged("del", olds), ...tagged("ins", news)];
  const common = Array.from({ length: olds.length + 1 }, () => new Uint16Array(news.length + 1));
  for (let i = olds.length - 1; i >= 0; i--) {
    for (let j = news.length - 1; j >= 0; j--) {
      common[i][j] = olds[i] === news[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const found = [];
  let i = 0, j = 0;
  while (i < olds.length && j < news.length) {
    if (olds[i] === news[j]) {
      found.push(["span", olds[i++]]);
      j++;
    } else found.push(common[i + 1][j] >= common[i][j + 1] ? ["del", olds[i++]] : ["ins", news[j++]]);
  }
  return [...found, ...tagged("del", olds.slice(i)), ...tagged("ins", news.slice(j))];
}

/** Render the changed lines with one line of context.  Either record may be absent. */
export function diff(before, after) {
  const values = [before, after].map((record) => (record ? fromBase64(record.value) : null));
  if (values[0] === values[1]) return h(".muted", "The value is unchanged.");
  // Line endings are marked when they may be what changed.
  const endings = new Set(values.flatMap((value) => value?.match(/\r?\n/g) ?? []));
  const toLines = (value) => toText(value)?.replaceAll("\r", endings.size > 1 ? "␍" : "") ?? null;
  const [olds, news] = [toJSON, toLines, toHex].reduce((lines, format) => {
    if (lines) return lines;
    const texts = values.map((value) => (value === null ? undefined : format(value)));
    return texts.includes(null) || texts[0] === texts[1] ? null : texts.map((text) => text?.split("\n") ?? []);
  }, null);
  // Only one line of a common start or end is needed, which keeps small changes to large values cheap.
  let start = 0, end = 0;
  const shortest = Math.min(olds.length, news.length);
  while (start < shortest && olds[start] === news[start]) start++;
  while (start + end < shortest && olds.at(-1 - end) === news.at(-1 - end)) end++;
  const all = edits(...[olds, news].map((lines) => lines.slice(Math.max(0, start - 1), lines.length - end + 1)));
  const isNear = (at) => all.slice(Math.max(0, at - 1), at + 2).some(([kind]) => kind !== "span");
  const shown = all.flatMap((edit, at) => (isNear(at) ? [edit] : isNear(at - 1) ? [["span", "…"]] : []));
  return h("pre.diff", scrollable("Changed lines"), shown.slice(0, LINES_MAX).map(([kind, line]) => h(kind, line)),
    shown.length > LINES_MAX && h("span", `… ${count(shown.length - LINES_MAX, "more line")}`));
}
