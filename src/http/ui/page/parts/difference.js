// Displays the difference between two versions of a key, for the history and for the review before saving.

import {
  bytesOf, cached, commonEnds, diffLines, formatCount, h, indentJson, isJson, remember, setState, toHex,
} from "../lib/index.js";
import { badge, button, keyLink, paginate } from "./controls.js";
import { markInvisible } from "./text.js";
import { maskedSecret } from "./value.js";

/**
 * A key at one point in time: a value, a directory, or `undefined` if the key does not exist.
 * @typedef {Content & {dir?: boolean, count?: number} | undefined} KeyVersion
 */

/** @typedef {import("../lib/diff.js").DiffLine} DiffLine */

/**
 * A row on the screen: either a line, or a gap that stands for several unchanged lines. If a line replaces
 * its neighbour or is replaced by it, `counterpart` is the neighbour's text.
 * @typedef {DiffLine & {counterpart?: string} | {kind: "gap", lineCount: number}} DiffRow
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
 * Renders the lines that differ between two versions. A secret stays masked until the user reveals it.
 * @param {string} id A unique name, under which the current page and other state are remembered.
 * @param {KeyVersion} before
 * @param {KeyVersion} after
 * @param {boolean} [isSecret]
 */
export function difference(id, before, after, isSecret) {
  const state = remember(`difference ${id}`, () => ({ isRevealed: false }));

  if (after?.dir) return h("p.muted", "This is a directory.");
  if (!after && before?.dir) {
    if (before.count === undefined) return h("p.muted", "The directory and everything in it.");

    // `count` includes only direct children, so the text must not present it as the total.
    const children = formatCount(before.count, "direct child", "direct children");
    return h("p.muted", `The directory and everything in it (${children}).`);
  }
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
 * Converts two versions to the same format: hex if either is binary, indented JSON if both are JSON, and
 * otherwise plain text. A version that does not exist stays `undefined`.
 * @param {KeyVersion[]} versions
 */
function comparableTexts(versions) {
  const isBinary = versions.some((version) => version?.base64 !== undefined);
  const texts = versions.map((version) => {
    if (!version) return undefined;
    return isBinary ? toHex(bytesOf(version)) : (version.value ?? "");
  });

  if (texts.every((text) => text === undefined || isJson(text))) {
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
  for (const [i, line] of lines.entries()) {
    const nearby = lines.slice(Math.max(0, i - CONTEXT_LINES), i + CONTEXT_LINES + 1);
    const lastRow = rows.at(-1);

    if (nearby.some(({ kind }) => kind !== "same")) {
      rows.push({ ...line, counterpart: counterpartOf(lines, i) });
    } else if (lastRow?.kind === "gap") {
      lastRow.lineCount += 1;
    } else {
      rows.push({ kind: "gap", lineCount: 1 });
    }
  }
  return rows;
}

/**
 * A removed line that is directly followed by an added line counts as a replacement. If line `i` is part of
 * such a pair, returns the text of the other line.
 * @param {DiffLine[]} lines
 * @param {number} i
 */
function counterpartOf(lines, i) {
  if (lines[i].kind === "removed" && lines[i + 1]?.kind === "added") return lines[i + 1].text;
  if (lines[i].kind === "added" && lines[i - 1]?.kind === "removed") return lines[i - 1].text;
  return undefined;
}

/** @param {DiffRow} row */
function diffRow(row) {
  if (row.kind === "gap") return h("div.gap.muted", formatCount(row.lineCount, "unchanged line"));

  return h(LINE_TAGS[row.kind],
    highlightChangedWords(row.text, row.counterpart ?? ""),
    row.text.endsWith(CONTINUES) && h("span.muted", "…"),
  );
}

/**
 * Renders a line. If it begins or ends with the same words as `counterpart`, the rest is highlighted.
 * @param {string} text
 * @param {string} counterpart
 */
function highlightChangedWords(text, counterpart) {
  const words = splitIntoWords(text);
  const { prefix, suffix } = commonEnds(words, splitIntoWords(counterpart));
  if (prefix === 0 && suffix === 0) return renderWords(words);

  const suffixStart = words.length - suffix;
  return [
    renderWords(words.slice(0, prefix)),
    h("mark", renderWords(words.slice(prefix, suffixStart))),
    renderWords(words.slice(suffixStart)),
  ];
}

/**
 * Splits a line into words and the single characters between them, and drops the `CONTINUES` marker.
 * @param {string} text
 */
function splitIntoWords(text) {
  return text.match(/\w+|[^\n]/gu) ?? [];
}

/** @param {string[]} words */
function renderWords(words) {
  return markInvisible(words.join(""), "\t");
}
