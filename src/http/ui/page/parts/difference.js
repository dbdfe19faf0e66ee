// Displays the difference between two versions of a key, for the history and for the review before saving.

import { diffLines, diffWords, pairLines } from "../lib/diff.js";
import {
  bytesOf, cached, formatCount, h, indentJson, isJson, remember, setState, toHex,
} from "../lib/index.js";
import { badge, button, keyLink, paginate } from "./controls.js";
import { markInvisible } from "./text.js";
import { maskedSecret } from "./value.js";

/**
 * A key at one point in time: a value, a directory, or `undefined` if the key does not exist.
 * @typedef {Content & {dir?: boolean} | undefined} KeyVersion
 */

/** @typedef {import("../lib/diff.js").DiffLine} DiffLine */

/**
 * Adjacent removed lines, and the lines that replace them. `pairs` is computed only if one of them is shown.
 * @typedef {{removed: string[], added: string[], pairs?: ReturnType<typeof pairLines>}} Replacement
 */

/**
 * A row on the screen is either a line, or a gap that stands for several unchanged lines. A changed line
 * knows its `position` among the removed or the added lines of its replacement.
 * @typedef {DiffLine & {replacement?: Replacement, position?: number}} LineRow
 * @typedef {LineRow | {kind: "gap", lineCount: number}} DiffRow
 */

/** Number of unchanged lines that are shown before and after each change. */
const CONTEXT_LINES = 2;
const LINES_PER_PAGE = 60;

/**
 * Long lines are compared in pieces, and this matches one piece. It ends at a space or comma if possible, so
 * that a small insertion usually does not shift the boundaries of all later pieces.
 */
const LINE_PIECE = /.{200,400}?[ ,]|.{1,400}/gsu;

/** Ends a piece whose line continues in the next piece. It is unambiguous, because no line contains it. */
const CONTINUES = "\n";

const LINE_TAGS = { same: "div", removed: "del", added: "ins" };

/**
 * Renders a card whose header names a key, and says whether it is new, changed or deleted.
 * @param {string} key
 * @param {KeyVersion} before
 * @param {KeyVersion} after
 * @param {Child} headerEnd Badges or buttons for the end of the header.
 * @param {Child[]} content
 */
export function changeCard(key, before, after, headerEnd, ...content) {
  return h("div.card.change", { key, "data-key": key },
    h("header", changeBadge(before, after), h("span.grow", keyLink(key)), headerEnd),
    content,
  );
}

/**
 * @param {KeyVersion} before
 * @param {KeyVersion} after
 */
function changeBadge(before, after) {
  if (!after) return badge("bad", "deleted");
  if (!before) return badge("good", "new");
  return badge("info", "changed");
}

/**
 * Renders the lines that differ between two values. A secret stays masked until the user reveals it.
 * @param {string} id A unique name, under which the current page and other state are remembered.
 * @param {KeyVersion} before
 * @param {KeyVersion} after
 * @param {boolean} [isSecret]
 */
export function difference(id, before, after, isSecret) {
  const state = remember(`difference ${id}`, () => ({ isRevealed: false }));

  if (isSecret && !state.isRevealed) {
    const reveal = () => setState(state, { isRevealed: true });
    return h("p.row", maskedSecret(), button("Reveal", reveal, { classes: "quiet" }));
  }

  // Values can be large, so compare them only when they change, and not on every redraw.
  const inputs = [before, after].flatMap((version) => [Boolean(version), version?.value, version?.base64]);
  const rows = cached(`rows ${id}`, inputs, () => {
    const [oldLines, newLines] = comparableTexts([before, after]).map(splitIntoPieces);
    return toRows(diffLines(oldLines, newLines));
  });
  if (rows.length === 0) return h("p.muted", "The value is unchanged.");

  const { offset, buttons } = paginate(`lines ${id}`, rows.length, LINES_PER_PAGE, "lines");
  const page = cached(`lines ${id}`, [rows, offset], () => {
    const visibleRows = rows.slice(offset, offset + LINES_PER_PAGE);
    return h("div.diff", { dir: "ltr" }, visibleRows.map(diffRow));
  });
  return [page, buttons];
}

/**
 * Converts two versions to the same format: hex if either is binary, indented JSON if both are JSON in
 * one line, and otherwise plain text. A version that does not exist stays `undefined`.
 * @param {KeyVersion[]} versions
 */
function comparableTexts(versions) {
  const isBinary = versions.some((version) => version?.base64 !== undefined);
  const texts = versions.map((version) => {
    if (!version) return undefined;
    return isBinary ? toHex(bytesOf(version)) : (version.value ?? "");
  });

  if (texts.every((text) => text === undefined || (!text.trimEnd().includes("\n") && isJson(text)))) {
    const indented = texts.map((text) => text && indentJson(text));
    // If only white space has changed, indenting would hide the change.
    if (indented[0] !== indented[1]) return indented;
  }
  return texts;
}

/**
 * Splits a text into lines, and long lines into several pieces.
 * @param {string | undefined} text
 */
function splitIntoPieces(text) {
  if (text === undefined) return [];

  return text.split("\n").flatMap((line) => {
    const pieces = line.match(LINE_PIECE) ?? [""];
    return pieces.map((piece, i) => (i < pieces.length - 1 ? piece + CONTINUES : piece));
  });
}

/**
 * Collapses the unchanged lines that are not near a change into gaps. Returns no rows if nothing has changed.
 * @param {DiffLine[]} lines
 */
function toRows(lines) {
  if (lines.every(({ kind }) => kind === "same")) return [];

  /** @type {DiffRow[]} */
  const rows = [];
  /** @type {Replacement | undefined} */
  let replacement;
  for (const [i, { kind, text }] of lines.entries()) {
    if (kind !== "same") {
      replacement ??= { removed: [], added: [] };
      rows.push({ kind, text, replacement, position: replacement[kind].length });
      replacement[kind].push(text);
      continue;
    }
    replacement = undefined;

    const nearby = lines.slice(Math.max(0, i - CONTEXT_LINES), i + CONTEXT_LINES + 1);
    const lastRow = rows.at(-1);
    if (nearby.some((line) => line.kind !== "same")) {
      rows.push({ kind, text });
    } else if (lastRow?.kind === "gap") {
      lastRow.lineCount += 1;
    } else {
      rows.push({ kind: "gap", lineCount: 1 });
    }
  }
  return rows;
}

/** @param {DiffRow} row */
function diffRow(row) {
  if (row.kind === "gap") return h("div.gap.muted", formatCount(row.lineCount, "unchanged line"));

  const ellipsis = row.text.endsWith(CONTINUES) && h("span.muted", "…");
  return h(LINE_TAGS[row.kind], highlightChangedWords(row), ellipsis);
}

/**
 * Renders a line. If it is an edited version of another line, the words that differ are highlighted.
 * @param {LineRow} row
 */
function highlightChangedWords({ kind, text, replacement, position }) {
  if (!replacement) return lineText(text);

  const { removed, added } = replacement;
  replacement.pairs ??= pairLines(removed, added);
  const side = kind === "added" ? "after" : "before";
  const pair = replacement.pairs.find((candidate) => candidate[side] === position);
  if (!pair) return lineText(text);

  // If the lines share nothing but white space, highlighting all their words would add only noise.
  const runs = diffWords(removed[pair.before], added[pair.after]);
  if (!runs.some((run) => run.kind === "same" && run.text.trim() !== "")) return lineText(text);

  return runs.map((run) => {
    if (run.kind === "same") return lineText(run.text);
    return run.kind === kind && h("mark", lineText(run.text));
  });
}

/** @param {string} text */
function lineText(text) {
  return markInvisible(text.replace(CONTINUES, ""), "\t");
}
