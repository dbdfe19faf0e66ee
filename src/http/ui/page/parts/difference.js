// The difference between two versions of a key.

import {
  bytesOf, cached, change, commonEnds, count, diffLines, h, indent, isJson, remember, toHex,
} from "../lib/index.js";
import { badge, button, keyLink, pages } from "./controls.js";
import { marked } from "./text.js";
import { masked } from "./value.js";

/** @typedef {Content & {dir?: boolean, count?: number}} Version */
/** @typedef {import("../lib/diff.js").Line} Line */

/** Unchanged lines around a change. */
const CONTEXT_LINES = 2;
const LINES_PER_PAGE = 60;

/** A piece of a long line. It ends at a space or comma, so that an edit seldom moves later pieces. */
const PIECE = /.{200,400}?[ ,]|.{1,400}/gsu;

/**
 * A key with what happens to it. A version is `undefined` where the key does not exist.
 * @param {string} key @param {Version | undefined} before @param {Version | undefined} after
 * @param {Child} extra Content at the end of the header. @param {Child[]} content
 */
export function changeCard(key, before, after, extra, ...content) {
  const kind = !after ? badge("bad", "deleted") : before ? badge("info", "changed") : badge("good", "new");
  return h("div.card.change", { key, "data-key": key },
    h("header", kind, h("span.grow", keyLink(key)), extra), content);
}

/**
 * @param {string} id Name of the state of this difference.
 * @param {Version | undefined} before @param {Version | undefined} after @param {boolean} [isSecret]
 */
export function difference(id, before, after, isSecret) {
  const state = remember(`difference ${id}`, () => ({ isRevealed: false }));
  const keys = before?.count === undefined ? "all keys" : count(before.count, "key");
  if ((after ?? before)?.dir) return h("p.muted", after ? "A directory." : `The directory, with ${keys}.`);
  const reveal = () => change(state, { isRevealed: true });
  if (isSecret && !state.isRevealed) return h("p.row", masked(), button("Reveal", reveal, { look: "quiet" }));
  const inputs = [before, after].flatMap((version) => [Boolean(version), version?.value, version?.base64]);
  const rows = cached(`rows ${id}`, inputs, () => withContext(diffLines(linesOf(before, after))));
  if (rows.length === 0) return h("p.muted", "The value is the same.");
  const { offset, buttons } = pages(`lines ${id}`, rows.length, LINES_PER_PAGE, "lines");
  const page = () => h("div.diff", { dir: "ltr" }, rows.slice(offset, offset + LINES_PER_PAGE).map(row));
  return [cached(`lines ${id}`, [rows, offset], page), buttons];
}

/** Splits versions into lines of one form: hex, JSON or text. @param {(Version | undefined)[]} versions */
function linesOf(...versions) {
  const isBinary = versions.some((version) => version?.base64 !== undefined);
  let texts = versions.map((any) => any && (isBinary ? toHex(bytesOf(any)) : any.value ?? ""));
  if (texts.every((text) => text === undefined || isJson(text))) {
    const indented = texts.map((text) => text && indent(text));
    // A change of white space alone has to show, too.
    if (indented[0] !== indented[1]) texts = indented;
  }
  // A piece that its line continues ends with a line break, which no line has.
  const pieces = (/** @type {string} */ line) =>
    (line.match(PIECE) ?? [""]).map((piece, i, all) => (i < all.length - 1 ? `${piece}\n` : piece));
  return texts.map((text) => text?.split("\n").flatMap(pieces) ?? []);
}

/**
 * Replaces unchanged lines far from a change by their number, and pairs a line with the one that replaces it.
 * @param {Line[]} lines
 */
function withContext(lines) {
  /** @type {(number | Line & {other?: string})[]} */
  const rows = [];
  for (const [i, line] of lines.entries()) {
    const near = lines.slice(Math.max(0, i - CONTEXT_LINES), i + CONTEXT_LINES + 1);
    const partner = line.kind === "removed" ? lines[i + 1] : lines[i - 1];
    const isPair = line.kind !== "same" && partner?.kind === (line.kind === "added" ? "removed" : "added");
    if (near.some(({ kind }) => kind !== "same")) rows.push(isPair ? { ...line, other: partner.text } : line);
    else rows.push(typeof rows.at(-1) === "number" ? Number(rows.pop()) + 1 : 1);
  }
  return rows.some((any) => typeof any !== "number") ? rows : [];
}

/** @param {number | Line & {other?: string}} line */
function row(line) {
  if (typeof line === "number") return h("div.gap.muted", count(line, "unchanged line"));
  const tag = { same: "div", removed: "del", added: "ins" }[line.kind];
  const [words, others] = [line.text, line.other].map((text) => text?.match(/\w+|[^\n]/gu) ?? []);
  const [start, end] = commonEnds(words, others);
  const part = (/** @type {number[]} */ ...range) => marked(words.slice(...range).join(""), "\t");
  const to = words.length - end;
  return h(tag, start + end > 0 ? [part(0, start), h("mark", part(start, to)), part(to)] : part(),
    line.text.endsWith("\n") && h("span.muted", "…"));
}
