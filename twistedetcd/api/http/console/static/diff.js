// A line diff of the values of two records.

import { count, fromBase64, fromText, label, toHex, toJSON, toText } from "./format.js";
import { h, scrollable } from "./ui.js";

const LINES_MAX = 200;
const EDITS_MAX = 1000;
/** The characters that stay on each side of a change, if the rest of its line would push it out of view. */
const CONTEXT_CHARS = 60;
const MARKS = { span: " ", del: "−", ins: "+" };

/**
 * Return the most lines that both lists have in the same order, or none if more than EDITS_MAX edits separate them.
 *
 * This is Myers's algorithm, whose cost grows with the number of edits.  A path has consumed `i` old and `j` new
 * lines.  Each round adds one edit, and keeps only the path that gets furthest for each difference of `i` and `j`.
 */
function commonLines(olds, news) {
  function extend(previous, from, to) {
    let run = 0;
    while (from + run < olds.length && olds[from + run] === news[to + run]) run++;
    return { previous, run, i: from + run, j: to + run };
  }
  let paths = [extend(null, 0, 0)];
  for (let total = 0; total <= EDITS_MAX; total++) {
    const complete = paths.find(({ i, j }) => i === olds.length && j === news.length);
    if (complete) return matchedLines(complete, olds);
    paths = Array.from({ length: paths.length + 1 }, (_, at) => {
      const left = paths[at - 1], right = paths[at];
      return !left || right?.i > left.i ? extend(right, right.i, right.j + 1) : extend(left, left.i + 1, left.j);
    });
  }
  return [];
}

function matchedLines(path, olds) {
  const runs = [];
  for (let step = path; step; step = step.previous) runs.push(olds.slice(step.i - step.run, step.i));
  return runs.reverse().flat();
}

/** Return the [kind, line] pairs that turn the old lines into the new ones. */
function edits(olds, news) {
  // A line that only one side has is certainly an edit, so leaving it out saves the search's time and its EDITS_MAX.
  const oldSet = new Set(olds), newSet = new Set(news);
  const common = commonLines(olds.filter((line) => newSet.has(line)), news.filter((line) => oldSet.has(line)));
  const pairs = [];
  for (let i = 0, j = 0, at = 0; i < olds.length || j < news.length; ) {
    if (i < olds.length && olds[i] !== common[at]) pairs.push(["del", olds[i++]]);
    else if (j < news.length && news[j] !== common[at]) pairs.push(["ins", news[j++]]);
    else {
      pairs.push(["span", common[at]]);
      [i, j, at] = [i + 1, j + 1, at + 1];
    }
  }
  return pairs;
}

/** Render a changed line, and mark the part that differs from its other version. */
function markChange(line, otherLine) {
  const chars = [...line], others = [...otherLine], shortest = Math.min(chars.length, others.length);
  let start = 0, end = 0;
  while (start < shortest && chars[start] === others[start]) start++;
  while (start + end < shortest && chars.at(-1 - end) === others.at(-1 - end)) end++;
  const stop = chars.length - end, text = (from, to) => chars.slice(from, to).join(""), changed = text(start, stop);
  const isInvisible = /^[\p{C}\p{Z}]+$/u.test(changed);
  if (!start && !end && !isInvisible) return line;
  return [
    start > 2 * CONTEXT_CHARS ? `…${text(start - CONTEXT_CHARS, start)}` : text(0, start),
    changed && h("mark", isInvisible ? label(fromText(changed), Infinity) : changed),
    end > 2 * CONTEXT_CHARS ? `${text(stop, stop + CONTEXT_CHARS)}…` : text(stop),
  ];
}

/** Render [kind, line] pairs.  The lines that replace a run of deleted lines are their other versions, in order. */
function renderLines(pairs) {
  const otherLines = new Map();
  let unpaired = [];
  for (const [at, [kind, line]] of pairs.entries()) {
    if (kind === "span") unpaired = [];
    else if (kind === "del") unpaired.push(at);
    else if (unpaired.length) {
      const deleted = unpaired.shift();
      otherLines.set(deleted, line).set(at, pairs[deleted][1]);
    }
  }
  return pairs.map(([kind, line], at) => h(kind, otherLines.has(at) ? markChange(line, otherLines.get(at)) : line));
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
  return h("pre.diff", scrollable("Changed lines"), renderLines(shown.slice(0, LINES_MAX)),
    rest.length && h("details", h("summary", `Show ${count(rest.length, "more line")}`), rest.join("\n")));
}
