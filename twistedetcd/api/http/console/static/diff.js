// A line diff of the values of two records.

import { count, fromBase64, toHex, toJSON, toText } from "./format.js";
import { h, scrollable } from "./ui.js";

const LINES_MAX = 200;
const EDITS_MAX = 1000;
const MARKS = { span: " ", del: "−", ins: "+" };
const tagged = (kind, lines) => lines.map((line) => [kind, line]);

/**
 * Return [kind, line] pairs with the fewest edits, or a full replacement if more than EDITS_MAX are needed.
 *
 * This is Myers's algorithm, whose cost grows with the number of edits.  A path has consumed `i` old and `j` new
 * lines.  Each round adds one edit, and keeps only the path that gets furthest for each difference of `i` and `j`.
 */
function edits(olds, news) {
  function extend(previous, kind, from, to) {
    let run = 0;
    while (from + run < olds.length && olds[from + run] === news[to + run]) run++;
    return { previous, kind, run, i: from + run, j: to + run };
  }
  let paths = [extend(null, null, 0, 0)];
  for (let total = 0; total <= EDITS_MAX; total++) {
    const complete = paths.find(({ i, j }) => i === olds.length && j === news.length);
    if (complete) return editsOf(complete, olds, news);
    paths = Array.from({ length: paths.length + 1 }, (_, at) => {
      const left = paths[at - 1], right = paths[at];
      return !left || right?.i > left.i ? extend(right, "ins", right.i, right.j + 1) : extend(left, "del", left.i + 1, left.j);
    });
  }
  return [...tagged("del", olds), ...tagged("ins", news)];
}

function editsOf(path, olds, news) {
  const parts = [];
  for (let step = path; step; step = step.previous) {
    const { previous, kind, run, i } = step;
    parts.push(tagged("span", olds.slice(i - run, i)));
    if (previous) parts.push([[kind, kind === "del" ? olds[previous.i] : news[previous.j]]]);
  }
  return parts.reverse().flat();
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
  const rest = shown.slice(LINES_MAX).map(([kind, line]) => `${MARKS[kind]} ${line}`);
  return h("pre.diff", scrollable("Changed lines"), shown.slice(0, LINES_MAX).map(([kind, line]) => h(kind, line)),
    rest.length && h("details", h("summary", `Show ${count(rest.length, "more line")}`), rest.join("\n")));
}
