// Values as text, bytes and hex, and JSON with indentation.

/** Maximum depth of indentation. Deeper JSON would grow with the square of its size. */
const INDENT_MAX = 24;

/** @param {Content} content */
export function bytesOf({ value = "", base64 }) {
  if (base64 === undefined) return new TextEncoder().encode(value);
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/** Formats bytes as hex, 16 in a line. @param {Uint8Array} bytes */
export function toHex(bytes) {
  const pairs = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0"));
  return pairs.join(" ").replace(/(.{47}) /g, "$1\n");
}

/** Whether `text` is pairs of hex digits, with any white space. @param {string} text */
export const isHex = (text) => !/[^\da-f\s]/i.test(text) && text.replace(/\s/g, "").length % 2 === 0;

/** @param {string} text */
export const fromHex = (text) =>
  Uint8Array.from(text.replace(/\s/g, "").match(/../g) ?? [], (pair) => parseInt(pair, 16));

/** Whether `text` is an object or a list in JSON. @param {string} text */
export function isJson(text) {
  try {
    return /^\s*[[{]/.test(text) && Boolean(JSON.parse(text));
  } catch {
    return false;
  }
}

/** Matches a string, an empty list or object, a sign, or a number or word. */
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:]+/g;

/**
 * Indents valid JSON. Only white space changes: `JSON.stringify` would round numbers and reorder fields.
 * @param {string} json
 */
export function indent(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const place = (/** @type {string} */ token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (token === "{" || token === "[" || token === ",") return token + newLine();
    if (token === "}" || token === "]") return newLine() + token;
    return token === ":" ? ": " : token;
  };
  return (json.match(JSON_TOKEN) ?? []).map(place).join("");
}
