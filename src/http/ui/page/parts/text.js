// Names and values as text. Characters that would be invisible, or would reorder their neighbours, are shown
// as marks such as `\n` or `U+202E`, and each name is isolated from the text around it.

import { RAW_BYTES, h, namesOf } from "../lib/index.js";

/** Control and format characters, separators of lines, and the bytes of a key that are not UTF-8. */
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}\u{10FF00}-\u{10FFFF}])/gu;

/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** @param {string} character */
function markOf(character) {
  const code = character.codePointAt(0) ?? 0;
  const hex = code.toString(16).toUpperCase().padStart(4, "0");
  return ESCAPES[character] ?? (code >= RAW_BYTES ? `\\x${hex.slice(-2)}` : `U+${hex}`);
}

/** Replaces invisible characters by marks, except those in `kept`. @param {string} text */
export const marked = (text, kept = "") =>
  text.split(INVISIBLE).map((part, i) =>
    i % 2 === 0 || kept.includes(part) ? part : h("span.mark", { dir: "ltr" }, markOf(part)));

/** Shows text of the store within a line. @param {string} text */
export const inline = (text) => h("bdi", marked(text));

/** Shows a whole name or value, with a mark for a space at its start or end. @param {string} text */
export const exact = (text) =>
  h("bdi", text.split(/(^ | $)/).map((part, i) => (i % 2 === 0 ? marked(part) : h("span.mark", "␣"))));

/** Shows a key. Its names keep their order, whatever their script. @param {string} key */
export const keyText = (key) =>
  h("span.key", { dir: "ltr" }, key === "/" ? key : namesOf(key).map((name) => ["/", exact(name)]));

/** Returns text of the store for an attribute or the title. @param {string} text */
export const plain = (text) => text.replace(INVISIBLE, markOf);

/** Shows `text` with the first match of `wanted` emphasised. @param {string} text @param {string} wanted */
export function highlighted(text, wanted) {
  const lower = (/** @type {string} */ any) => any.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  const start = lower(text).indexOf(lower(wanted));
  if (start < 0) return inline(text);
  const [before, match] = [text.slice(0, start), text.slice(start, start + wanted.length)];
  return h("bdi", marked(before), h("mark", marked(match)), marked(text.slice(start + wanted.length)));
}
