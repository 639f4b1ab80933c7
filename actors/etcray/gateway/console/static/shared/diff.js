/**
 * Two texts side by side, line by line.
 */
import { element } from "./dom.js";
import { several } from "./format.js";

/** @typedef {{ old: string | null, new: string | null }} Pair Null where a side has no such line. */

/** Above this, lines are compared by position only, because the search for common lines is quadratic. */
const LINES_MAX = 3000;

/**
 * Aligns the lines of two texts by their longest common subsequence.
 * @param {string} before
 * @param {string} after
 * @returns {Pair[]}
 */
export function pairLines(before, after) {
  const left = before.split("\n");
  const right = after.split("\n");
  let start = 0;
  while (start < left.length && start < right.length && left[start] === right[start]) {
    start++;
  }
  let end = 0;
  while (end < left.length - start && end < right.length - start && left.at(-1 - end) === right.at(-1 - end)) {
    end++;
  }
  const same = (/** @type {string} */ line) => ({ old: line, new: line });
  return [
    ...left.slice(0, start).map(same),
    ...pairMiddle(left.slice(start, left.length - end), right.slice(start, right.length - end)),
    ...left.slice(left.length - end).map(same),
  ];
}

/** @param {string[]} left @param {string[]} right @returns {Pair[]} */
function pairMiddle(left, right) {
  if (left.length > LINES_MAX || right.length > LINES_MAX) {
    return aside(left, right);
  }
  // common[i][j]: the number of common lines in left from i on and right from j on.
  const common = Array.from({ length: left.length + 1 }, () => new Uint16Array(right.length + 1));
  for (let i = left.length - 1; i >= 0; i--) {
    for (let j = right.length - 1; j >= 0; j--) {
      common[i][j] = left[i] === right[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {Pair[]} */
  const pairs = [];
  let [i, j, from, to] = [0, 0, 0, 0];
  while (i < left.length && j < right.length) {
    if (left[i] === right[j]) {
      pairs.push(...aside(left.slice(from, i), right.slice(to, j)), { old: left[i], new: right[j] });
      from = ++i;
      to = ++j;
    } else if (common[i + 1][j] >= common[i][j + 1]) {
      i++;
    } else {
      j++;
    }
  }
  return [...pairs, ...aside(left.slice(from), right.slice(to))];
}

/** Pairs removed lines with the lines that replaced them. @param {string[]} left @param {string[]} right */
function aside(left, right) {
  return Array.from({ length: Math.max(left.length, right.length) }, (_, place) => ({
    old: left[place] ?? null,
    new: right[place] ?? null,
  }));
}

const AROUND = 3;
/** With more than this, a browser takes seconds to render, or hangs. */
const ROWS_MAX = 2000;
const CHARACTERS_MAX = 10_000;
const CHARACTERS_AROUND = 500;

/**
 * A side-by-side table. Long unchanged runs show only their ends. Very long lines, and very many lines, are
 * truncated.
 * @param {string} before
 * @param {string} after
 * @param {[string, string]} titles
 */
export function showDifference(before, after, titles) {
  const pairs = pairLines(before, after);
  const isNear = pairs.map((_, place) =>
    pairs.slice(Math.max(0, place - AROUND), place + AROUND + 1).some((pair) => pair.old !== pair.new),
  );
  const rows = [];
  for (let place = 0; place < pairs.length; place++) {
    const pair = pairs[place];
    if (rows.length === ROWS_MAX) {
      rows.push(element("tr", {}, element("td", { colspan: 2, class: "quiet" }, several(pairs.length - place, "more line"))));
      break;
    }
    if (isNear[place]) {
      rows.push(element("tr", {}, side(pair.old, pair.new, "old"), side(pair.new, pair.old, "new")));
    } else if (place === 0 || isNear[place - 1]) {
      const next = isNear.indexOf(true, place);
      const left = (next < 0 ? pairs.length : next) - place;
      rows.push(element("tr", {}, element("td", { colspan: 2, class: "quiet" }, `${left} equal lines`)));
    }
  }
  const heads = titles.map((title) => element("th", { scope: "col" }, title));
  return element("table", { class: "difference" }, element("thead", {}, element("tr", {}, heads)), element("tbody", {}, rows));
}

/** @param {string | null} line @param {string | null} other @param {string} kind */
function side(line, other, kind) {
  if (line === null || line === other) {
    return element("td", { class: line === null && "none" }, element("pre", {}, line && beginning(line)));
  }
  return element("td", { class: kind }, element("pre", {}, other === null ? beginning(line) : marked(line, other)));
}

/** @param {string} text @param {number} [most] */
function beginning(text, most = CHARACTERS_MAX) {
  return text.length > most ? `${text.slice(0, most)}…` : text;
}

/** Highlights the part of `line` between the prefix and the suffix that it shares with `other`. @param {string} line @param {string} other */
function marked(line, other) {
  const most = Math.min(line.length, other.length);
  let start = 0;
  while (start < most && line[start] === other[start]) {
    start++;
  }
  let end = 0;
  while (end < most - start && line.at(-1 - end) === other.at(-1 - end)) {
    end++;
  }
  const stop = line.length - end;
  return [
    start > CHARACTERS_AROUND ? `…${line.slice(start - CHARACTERS_AROUND, start)}` : line.slice(0, start),
    stop > start && element("b", {}, beginning(line.slice(start, stop))),
    beginning(line.slice(stop), CHARACTERS_AROUND),
  ];
}
