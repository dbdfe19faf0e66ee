// The difference between two versions of a key.

import {
  bytesOf, cached, change, commonEnds, count, diffLines, h, indent, isJson, remember, toHex,
} from "../lib/index.js";
import { badge, button, keyLink, pages } from "./controls.js";
import { marked } from "./text.js";
import { masked } from "./value.js";

/** @typedef {Content & {dir?: boolean}} Version */
/** @typedef {import("../lib/diff.js").Line} Line */

/** Unchanged lines around a change, and words before it in its line. */
const [CONTEXT_LINES, CONTEXT_WORDS] = [3, 80];
const LINES_PER_PAGE = 60;
/** A longer line is cut, around its change. */
const LINE_LENGTH_MAX = 400;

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
  if ((after ?? before)?.dir) return h("p.muted", after ? "A directory." : "The directory and its keys.");
  const reveal = () => change(state, { isRevealed: true });
  if (isSecret && !state.isRevealed) return h("p.row", masked(), button("Reveal", reveal, { look: "quiet" }));
  const inputs = [before, after].flatMap((version) => [Boolean(version), version?.value, version?.base64]);
  const rows = cached(`rows ${id}`, inputs, () => withContext(diffLines(...linesOf(before, after))));
  if (rows.length === 0) return h("p.muted", "The value is the same.");
  const { offset, buttons } = pages(`lines ${id}`, rows.length, LINES_PER_PAGE, "lines");
  const page = () => h("div.diff", { dir: "ltr" }, rows.slice(offset, offset + LINES_PER_PAGE).map(row));
  return [cached(`lines ${id}`, [rows, offset], page), buttons];
}

/**
 * Splits both versions into lines of one form: hex, indented JSON, or text.
 * @param {(Version | undefined)[]} versions @returns {[string[], string[]]}
 */
function linesOf(...versions) {
  const isBinary = versions.some((version) => version?.base64 !== undefined);
  let texts = versions.map((any) => any && (isBinary ? toHex(bytesOf(any)) : any.value ?? ""));
  if (texts.every((text) => text === undefined || isJson(text))) {
    const indented = texts.map((text) => text && indent(text));
    // A change of white space alone has to show, too.
    if (indented[0] !== indented[1]) texts = indented;
  }
  return [texts[0]?.split("\n") ?? [], texts[1]?.split("\n") ?? []];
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
  if (typeof line === "number") return h("div.gap", count(line, "unchanged line"));
  const tag = { same: "div", removed: "del", added: "ins" }[line.kind];
  const cut = (/** @type {string} */ text) =>
    [marked(text.slice(0, LINE_LENGTH_MAX), "\t"), text.length > LINE_LENGTH_MAX && h("span.muted", "…")];
  if (line.other === undefined) return h(tag, cut(line.text));
  const [words, others] = [line.text, line.other].map((text) => text.match(/\w{1,16}|./gsu) ?? []);
  const [start, end] = commonEnds(words, others);
  const part = (/** @type {number[]} */ ...range) => words.slice(...range).join("");
  const [from, to] = [Math.max(0, start - CONTEXT_WORDS), words.length - end];
  const changed = start + end > 0 ? h("mark", cut(part(start, to))) : cut(line.text);
  return h(tag, from > 0 && h("span.muted", "…"), marked(part(from, start), "\t"), changed, cut(part(to)));
}
