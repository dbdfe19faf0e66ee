// Compares two texts line by line. `parts/difference.js` displays the result.

/** @typedef {{kind: "same" | "removed" | "added", text: string}} DiffLine */

/**
 * Maximum size of the table that `alignLines` builds, which needs one cell per pair of lines. For larger
 * texts, everything from the first changed line to the last one is reported as replaced.
 */
const TABLE_CELLS_MAX = 1_000_000;

/**
 * Returns the lengths of the common prefix and the common suffix of two lists. The two never overlap.
 * @param {ArrayLike<string>} left
 * @param {ArrayLike<string>} right
 */
export function commonEnds(left, right) {
  const shorter = Math.min(left.length, right.length);

  let prefix = 0;
  while (prefix < shorter && left[prefix] === right[prefix]) {
    prefix += 1;
  }

  let suffix = 0;
  while (prefix + suffix < shorter && left[left.length - 1 - suffix] === right[right.length - 1 - suffix]) {
    suffix += 1;
  }
  return { prefix, suffix };
}

/**
 * Returns the lines of both texts in order, each labelled as unchanged, removed or added.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[]}
 */
export function diffLines(before, after) {
  // The comparison takes quadratic time, so first set aside the unchanged lines at both ends.
  const { prefix, suffix } = commonEnds(before, after);
  const head = labelLines("same", before.slice(0, prefix));
  const tail = labelLines("same", before.slice(before.length - suffix));
  const oldLines = before.slice(prefix, before.length - suffix);
  const newLines = after.slice(prefix, after.length - suffix);

  if (oldLines.length * newLines.length > TABLE_CELLS_MAX) {
    return [...head, ...labelLines("removed", oldLines), ...labelLines("added", newLines), ...tail];
  }
  return [...head, ...alignLines(oldLines, newLines), ...tail];
}

/**
 * @param {DiffLine["kind"]} kind
 * @param {string[]} texts
 */
function labelLines(kind, texts) {
  return texts.map((text) => ({ kind, text }));
}

/**
 * Labels the longest common subsequence of two texts as unchanged, and all other lines as removed or added.
 * @param {string[]} before
 * @param {string[]} after
 */
function alignLines(before, after) {
  // `common[i][j]` is the length of the longest common subsequence of `before.slice(i)` and `after.slice(j)`.
  const common = Array.from({ length: before.length + 1 }, () => new Uint16Array(after.length + 1));
  for (let i = before.length - 1; i >= 0; i -= 1) {
    for (let j = after.length - 1; j >= 0; j -= 1) {
      if (before[i] === after[j]) {
        common[i][j] = common[i + 1][j + 1] + 1;
      } else {
        common[i][j] = Math.max(common[i + 1][j], common[i][j + 1]);
      }
    }
  }

  // Walk through both texts. Where they differ, skip the line whose loss leaves the longer subsequence.
  /** @type {DiffLine[]} */
  const lines = [];
  let i = 0;
  let j = 0;
  while (i < before.length && j < after.length) {
    if (before[i] === after[j]) {
      lines.push({ kind: "same", text: before[i] });
      i += 1;
      j += 1;
    } else if (common[i + 1][j] >= common[i][j + 1]) {
      lines.push({ kind: "removed", text: before[i] });
      i += 1;
    } else {
      lines.push({ kind: "added", text: after[j] });
      j += 1;
    }
  }
  return [...lines, ...labelLines("removed", before.slice(i)), ...labelLines("added", after.slice(j))];
}
