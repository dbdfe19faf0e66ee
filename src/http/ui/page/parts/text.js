// Displays names and values from the store so that they cannot mislead the reader.
//
// A character that is invisible, or that changes the direction of writing, is replaced by a visible mark such
// as `\n` or `U+202E`. Each name is also wrapped in `<bdi>`, so that right-to-left text cannot reorder the
// text around it.

import { RAW_BYTE_BASE, h, splitKey } from "../lib/index.js";

/** Matches control and format characters, line separators, and the bytes of a key that are not UTF-8. */
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}\u{10FF00}-\u{10FFFF}])/gu;

/** @type {Record<string, string>} */
const ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/**
 * Returns the text that stands for an invisible character, such as `\n`, `\xFF` or `U+202E`.
 * @param {string} character
 */
function markOf(character) {
  if (character in ESCAPES) return ESCAPES[character];

  const codePoint = character.codePointAt(0) ?? 0;
  const hex = codePoint.toString(16).toUpperCase().padStart(4, "0");
  return codePoint >= RAW_BYTE_BASE ? `\\x${hex.slice(-2)}` : `U+${hex}`;
}

/**
 * Replaces invisible characters by visible marks, except for the characters in `allowed`.
 * @param {string} text
 */
export function markInvisible(text, allowed = "") {
  return text.split(INVISIBLE).map((part, i) => {
    // The pattern contains a group, so `split` returns its matches at the odd positions.
    const isInvisible = i % 2 === 1;
    if (!isInvisible || allowed.includes(part)) return part;
    return h("span.mark", { dir: "ltr" }, markOf(part));
  });
}

/**
 * Renders text from the server for use within a sentence.
 * @param {string} text
 */
export function inlineText(text) {
  return h("bdi", markInvisible(text));
}

/**
 * Renders a name or value like `inlineText`, but also makes a leading or trailing space visible.
 * @param {string} text
 */
export function exactText(text) {
  const parts = text.split(/(^ | $)/).map((part, i) => {
    const isOuterSpace = i % 2 === 1;
    return isOuterSpace ? h("span.mark", "␣") : markInvisible(part);
  });
  return h("bdi", parts);
}

/**
 * Renders a key. Its names always run from left to right, even if they are in a right-to-left script.
 * @param {string} key
 */
export function keyText(key) {
  const content = key === "/" ? key : splitKey(key).map((name) => ["/", exactText(name)]);
  return h("span.key", { dir: "ltr" }, content);
}

/**
 * Like `markInvisible`, but returns a string, for places that cannot hold elements, such as the tab's title.
 * @param {string} text
 */
export function escapeInvisible(text) {
  return text.replace(INVISIBLE, markOf);
}

/**
 * Renders `text`, and highlights the first occurrence of `searchText`. Like the server's search, it ignores
 * the case of ASCII letters only.
 * @param {string} text
 * @param {string} searchText
 */
export function highlightMatch(text, searchText) {
  const start = toAsciiLowerCase(text).indexOf(toAsciiLowerCase(searchText));
  if (start < 0) return inlineText(text);

  const end = start + searchText.length;
  return h("bdi",
    markInvisible(text.slice(0, start)),
    h("mark", markInvisible(text.slice(start, end))),
    markInvisible(text.slice(end)),
  );
}

/** @param {string} text */
function toAsciiLowerCase(text) {
  return text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
}
