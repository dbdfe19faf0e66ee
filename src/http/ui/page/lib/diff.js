// Compares two texts line by line, and a changed line word by word. `parts/difference.js` shows the result.
//
// The comparison is Myers' search for the fewest removals and additions. Its time depends on the number of
// changes, and hardly on the distance between them. If there are too many changes for one search, the texts
// are first cut at the lines that occur exactly once in each, and the chunks are compared separately.

/** @typedef {{kind: "same" | "removed" | "added", text: string}} DiffLine */

/**
 * A position in the old text, and one in the new text.
 * @typedef {{before: number, after: number}} DiffPoint
 */

/**
 * An edit path through both texts. It ends with `sameCount` unchanged lines. Before those comes one removed
 * or added line, and before that the path `previous`.
 * @typedef {DiffPoint & {sameCount: number, previous?: DiffPath}} DiffPath
 */

/** Maximum number of removed and added lines in one search, whose time grows with the square of this. */
const SEARCH_CHANGES_MAX = 400;

/** After this many steps, the chunks that remain are reported as replaced, so that the page cannot hang. */
const STEPS_MAX = 10_000_000;

/** Maximum number of pairs of lines that `pairLines` scores. Beyond it, lines are paired by position. */
const SCORED_PAIRS_MAX = 10_000;

/**
 * Returns the lines of both texts in order, each labelled as unchanged, removed or added. Between two
 * unchanged lines, the removed lines come before the added ones.
 * @param {string[]} before
 * @param {string[]} after
 */
export function diffLines(before, after) {
  const comparison = new Comparison(before, after);
  const end = { before: before.length, after: after.length };

  const shortest = comparison.search({ before: 0, after: 0 }, end);
  if (shortest.before === end.before && shortest.after === end.after) {
    comparison.reportPath(shortest);
  } else {
    for (const anchor of longestAscending(uniqueMatches(before, after))) {
      comparison.compareUpTo(anchor);
      comparison.reportSame(anchor, 1);
    }
    comparison.compareUpTo(end);
  }

  comparison.reportSame(end, 0);
  return comparison.lines;
}

class Comparison {
  /** @type {DiffLine[]} */
  lines = [];

  /** The position up to which `lines` covers both texts. */
  reported = { before: 0, after: 0 };

  steps = 0;

  /**
   * @param {string[]} before
   * @param {string[]} after
   */
  constructor(before, after) {
    this.before = before;
    this.after = after;
  }

  /**
   * Compares the next chunk. If a search stops short of `end`, another search continues from there.
   * @param {DiffPoint} end
   */
  compareUpTo(end) {
    let start = this.reported;
    while (start.before < end.before && start.after < end.after && this.steps < STEPS_MAX) {
      const path = this.search(start, end);
      this.reportPath(path);
      start = path;
    }
  }

  /**
   * Returns the path to `end` with the fewest changes. At a limit, returns the path that has come furthest.
   * @param {DiffPoint} start
   * @param {DiffPoint} end
   */
  search(start, end) {
    let furthest = this.followSame(start.before, start.after, end);

    // Each round allows one more change. `paths[n]` is the longest path in which `n` changes are removals.
    /** @type {(DiffPath | undefined)[]} */
    let paths = [furthest];
    for (let changes = 1; changes <= SEARCH_CHANGES_MAX && this.steps < STEPS_MAX; changes += 1) {
      if (furthest.before === end.before && furthest.after === end.after) break;

      const longerPaths = [];
      for (let removals = 0; removals <= changes; removals += 1) {
        const path = this.extend(removals > 0 ? paths[removals - 1] : undefined, paths.at(removals), end);
        if (path && path.before + path.after > furthest.before + furthest.after) furthest = path;
        longerPaths.push(path);
      }
      paths = longerPaths;
      this.steps += changes;
    }
    return furthest;
  }

  /**
   * Extends one path by a removal, or the other by an addition, whichever leads further towards `end`.
   * @param {DiffPath | undefined} removing
   * @param {DiffPath | undefined} adding
   * @param {DiffPoint} end
   */
  extend(removing, adding, end) {
    const canRemove = removing && removing.before < end.before;
    const canAdd = adding && adding.after < end.after;

    if (canRemove && (!canAdd || removing.before >= adding.before)) {
      return this.followSame(removing.before + 1, removing.after, end, removing);
    }
    return canAdd ? this.followSame(adding.before, adding.after + 1, end, adding) : undefined;
  }

  /**
   * Returns the path that continues from two positions for as long as the lines are equal.
   * @param {number} before
   * @param {number} after
   * @param {DiffPoint} end
   * @param {DiffPath} [previous]
   * @returns {DiffPath}
   */
  followSame(before, after, end, previous) {
    const limit = Math.min(end.before - before, end.after - after);
    let sameCount = 0;
    while (sameCount < limit && this.before[before + sameCount] === this.after[after + sameCount]) {
      sameCount += 1;
    }

    this.steps += sameCount;
    return { before: before + sameCount, after: after + sameCount, sameCount, previous };
  }

  /** @param {DiffPath} path */
  reportPath({ before, after, sameCount, previous }) {
    if (previous) this.reportPath(previous);
    if (sameCount > 0) this.reportSame({ before: before - sameCount, after: after - sameCount }, sameCount);
  }

  /**
   * Reports the lines up to `start` as replaced, and the `count` lines from there as unchanged.
   * @param {DiffPoint} start
   * @param {number} count
   */
  reportSame(start, count) {
    const { before, after, reported, lines } = this;
    for (const text of before.slice(reported.before, start.before)) lines.push({ kind: "removed", text });
    for (const text of after.slice(reported.after, start.after)) lines.push({ kind: "added", text });
    for (const text of after.slice(start.after, start.after + count)) lines.push({ kind: "same", text });

    this.reported = { before: start.before + count, after: start.after + count };
  }
}

/**
 * Returns the positions of the lines that occur exactly once in each text, in the order of the old text.
 * @param {string[]} before
 * @param {string[]} after
 */
function uniqueMatches(before, after) {
  const newPositions = uniquePositions(after);

  const matches = [];
  for (const [text, position] of uniquePositions(before)) {
    const newPosition = newPositions.get(text);
    if (position !== undefined && newPosition !== undefined) {
      matches.push({ before: position, after: newPosition });
    }
  }
  return matches;
}

/**
 * Maps each line to its position, or to `undefined` if it occurs several times.
 * @param {string[]} lines
 */
function uniquePositions(lines) {
  /** @type {Map<string, number | undefined>} */
  const positions = new Map();
  for (const [i, text] of lines.entries()) positions.set(text, positions.has(text) ? undefined : i);
  return positions;
}

/**
 * Returns as many matches as possible that are also in order in the new text. The others are moved lines.
 * @param {DiffPoint[]} matches
 */
function longestAscending(matches) {
  // Of all ascending chains of `n + 1` matches, `chains[n]` is the one that ends earliest in the new text.
  /** @typedef {{last: DiffPoint, rest?: MatchChain}} MatchChain */
  /** @type {MatchChain[]} */
  const chains = [];
  for (const match of matches) {
    let low = 0;
    let high = chains.length;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (chains[middle].last.after < match.after) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    chains[low] = { last: match, rest: chains[low - 1] };
  }

  const longest = [];
  for (let chain = chains.at(-1); chain; chain = chain.rest) longest.push(chain.last);
  return longest.reverse();
}

/**
 * Decides which of several adjacent removed lines has become which added line. The pairs keep their order,
 * and are as similar as possible.
 * @param {string[]} removed
 * @param {string[]} added
 * @returns {DiffPoint[]}
 */
export function pairLines(removed, added) {
  const pairCount = removed.length * added.length;
  if (pairCount <= 1 || pairCount > SCORED_PAIRS_MAX) {
    return removed.slice(0, added.length).map((_, i) => ({ before: i, after: i }));
  }

  // `best[i][j]` is the highest total similarity of pairs from `removed.slice(i)` and `added.slice(j)`.
  const oldWords = removed.map(wordSet);
  const newWords = added.map(wordSet);
  const best = Array.from({ length: removed.length + 1 }, () => new Float64Array(added.length + 1));
  for (let i = removed.length - 1; i >= 0; i -= 1) {
    for (let j = added.length - 1; j >= 0; j -= 1) {
      const ifPaired = best[i + 1][j + 1] + similarity(oldWords[i], newWords[j]);
      best[i][j] = Math.max(ifPaired, best[i + 1][j], best[i][j + 1]);
    }
  }

  // Walk through the table, and skip each line that adds nothing to the best total.
  const pairs = [];
  let i = 0;
  let j = 0;
  while (i < removed.length && j < added.length) {
    if (best[i][j] === best[i + 1][j]) {
      i += 1;
    } else if (best[i][j] === best[i][j + 1]) {
      j += 1;
    } else {
      pairs.push({ before: i, after: j });
      i += 1;
      j += 1;
    }
  }
  return pairs;
}

/** @param {string} line */
function wordSet(line) {
  return new Set(line.match(/[\p{L}\p{N}_]+/gu) ?? [line.trim()]);
}

/**
 * Scores two lines by their common words. The first word counts extra, because it usually names a setting.
 * @param {Set<string>} left
 * @param {Set<string>} right
 */
function similarity(left, right) {
  const [leftFirst] = left;
  const [rightFirst] = right;
  const commonCount = [...left].filter((word) => right.has(word)).length;
  return commonCount / Math.max(left.size, right.size) + (leftFirst === rightFirst ? 1 : 0);
}

/**
 * Compares two lines by their words and the single characters between them. Returns the runs of text that are
 * unchanged, removed or added.
 * @param {string} before
 * @param {string} after
 */
export function diffWords(before, after) {
  const split = (/** @type {string} */ line) => line.match(/[\p{L}\p{M}\p{N}_]+|./gsu) ?? [];

  /** @type {DiffLine[]} */
  const runs = [];
  for (const word of diffLines(split(before), split(after))) {
    const lastRun = runs.at(-1);
    if (lastRun?.kind === word.kind) {
      lastRun.text += word.text;
    } else {
      runs.push(word);
    }
  }
  return runs;
}
