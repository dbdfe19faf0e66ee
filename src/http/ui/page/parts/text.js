// Displays names and values from the store so that they cannot mislead the reader.
//
// A character that is invisible, or that changes the direction of writing, is replaced by a visible mark such
// as `\n` or `U+202E`. Each name is also wrapped in `<bdi>`, so that right-to-left text cannot reorder the
// text around it.

import { RAW_BYTE_BASE, capitalize, h, splitKey, unescapeReserved } from "../lib/index.js";

/**
 * Matches control and format characters, line separators, all spaces but the ordinary one, letters that look
 * blank, and the bytes of a key that are not UTF-8.
 */
const INVISIBLE = /(?! )([\p{Cc}\p{Cf}\p{Z}\u115F\u1160\u2800\u3164\uFFA0\u{10FF00}-\u{10FFFF}])/gu;

/** Matches the invisible characters other than line breaks and tabs. */
export const UNUSUAL_CHARACTER = new RegExp(`(?![\\n\\r\\t])${INVISIBLE.source}`, "u");

/**
 * The invisible characters that most often arrive by copying from a document or web page.
 * @type {Record<string, string>}
 */
const CHARACTER_NAMES = {
  "\u00A0": "a no-break space",
  "\u00AD": "a soft hyphen",
  "\u200B": "a zero-width space",
  "\u202F": "a narrow no-break space",
  "\uFEFF": "a byte order mark",
};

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

/** @param {string} character */
export function characterName(character) {
  return CHARACTER_NAMES[character] ?? "an invisible character";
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
    if (part in ESCAPES) return h("span.mark.ordinary", { dir: "ltr" }, markOf(part));
    return h("span.mark", { dir: "ltr", title: capitalize(characterName(part)) }, markOf(part));
  });
}

/**
 * Renders text from the server for use within a sentence.
 * @param {string} text
 */
export function inlineText(text) {
  return h("bdi", markInvisible(unescapeReserved(text)));
}

/**
 * Renders a name or value like `inlineText`, but also makes a leading or trailing space visible.
 * @param {string} text
 */
export function exactText(text) {
  const parts = unescapeReserved(text).split(/(^ | $)/).map((part, i) => {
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
  return unescapeReserved(text).replace(INVISIBLE, markOf);
}

/**
 * Renders `text`, and highlights the first occurrence of `searchText`. Like the server's search, it ignores
 * case.
 * @param {string} text
 * @param {string} searchText
 */
export function highlightMatch(text, searchText) {
  const start = lowerCase(text).indexOf(lowerCase(searchText));
  if (start < 0) return inlineText(text);

  const end = start + searchText.length;
  return h("bdi",
    markInvisible(text.slice(0, start)),
    h("mark", markInvisible(text.slice(start, end))),
    markInvisible(text.slice(end)),
  );
}

/**
 * Converts a text to lower case without changing its length, so that positions stay valid.
 * @param {string} text
 */
function lowerCase(text) {
  return text.replace(/\p{Lu}/gu, (letter) => letter.toLowerCase().slice(0, letter.length));
}
