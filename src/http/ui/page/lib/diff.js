// The difference between two texts, by lines.

/** @typedef {{kind: "same" | "removed" | "added", text: string}} Line */

/** Maximum size of the table of common lines. Beyond it, all lines in between count as replaced. */
const CELLS_MAX = 1_000_000;

/**
 * Returns the number of items that both have at their start, and then at their end.
 * @param {ArrayLike<string>} a @param {ArrayLike<string>} b
 */
export function commonEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < shorter && a[start] === b[start]) start += 1;
  while (start + end < shorter && a[a.length - 1 - end] === b[b.length - 1 - end]) end += 1;
  return [start, end];
}

/** Returns all lines of both, in order. @param {string[][]} texts @returns {Line[]} */
export function diffLines([before, after]) {
  const [start, end] = commonEnds(before, after);
  const [a, b] = [before.slice(start, before.length - end), after.slice(start, after.length - end)];
  const middle = a.length * b.length > CELLS_MAX ? [...all("removed", a), ...all("added", b)] : align(a, b);
  const [head, tail] = [before.slice(0, start), before.slice(before.length - end)];
  return [...all("same", head), ...middle, ...all("same", tail)];
}

/** @param {Line["kind"]} kind @param {string[]} texts */
const all = (kind, texts) => texts.map((text) => ({ kind, text }));

/** Keeps the longest common subsequence. @param {string[]} a @param {string[]} b */
function align(a, b) {
  // `common[i][j]` is its length for the lines from `a[i]` and `b[j]` on.
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  /** @type {Line[]} */
  const lines = [];
  let [i, j] = [0, 0];
  while (i < a.length && j < b.length) {
    const kind = a[i] === b[j] ? "same" : common[i + 1][j] >= common[i][j + 1] ? "removed" : "added";
    lines.push({ kind, text: kind === "added" ? b[j] : a[i] });
    if (kind !== "added") i += 1;
    if (kind !== "removed") j += 1;
  }
  return [...lines, ...all("removed", a.slice(i)), ...all("added", b.slice(j))];
}
