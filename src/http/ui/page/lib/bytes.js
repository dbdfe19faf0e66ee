// Converts values between text, bytes, Base64 and hex, and indents JSON.

export const HEX_BYTES_PER_LINE = 16;

/** Maximum depth of indentation. Without a limit, deeply nested JSON would grow quadratically. */
const INDENT_DEPTH_MAX = 24;

/** Matches one token of JSON: a string, an empty array or object, punctuation, or a number or keyword. */
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:]+/g;

/**
 * Returns the bytes of a value, which the API sends either as text or as Base64.
 * @param {Content} content
 */
export function bytesOf({ value = "", base64 }) {
  if (base64 === undefined) return new TextEncoder().encode(value);
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  const characters = Array.from(bytes, (byte) => String.fromCharCode(byte));
  return btoa(characters.join(""));
}

/**
 * Formats bytes as lines of hex, as in `0a ff 41`.
 * @param {Uint8Array} bytes
 */
export function toHex(bytes) {
  const pairs = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0"));

  const lines = [];
  for (let start = 0; start < pairs.length; start += HEX_BYTES_PER_LINE) {
    lines.push(pairs.slice(start, start + HEX_BYTES_PER_LINE).join(" "));
  }
  return lines.join("\n");
}

/**
 * Whether `text` consists of an even number of hex digits. White space is ignored.
 * @param {string} text
 */
export function isHex(text) {
  const digits = text.replace(/\s/g, "");
  return digits.length % 2 === 0 && !/[^\da-f]/i.test(digits);
}

/**
 * Parses text that has passed `isHex`.
 * @param {string} text
 */
export function fromHex(text) {
  const pairs = text.replace(/\s/g, "").match(/../g) ?? [];
  return Uint8Array.from(pairs, (pair) => parseInt(pair, 16));
}

/**
 * Whether `text` is a JSON object or array. A lone number or string does not count.
 * @param {string} text
 */
export function isJson(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Indents valid JSON, and changes nothing but its white space. It works on tokens, because parsing and
 * printing the JSON would round large numbers and reorder fields.
 * @param {string} json
 */
export function indentJson(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_DEPTH_MAX))}`;

  const output = [];
  for (const token of json.match(JSON_TOKEN) ?? []) {
    if (token === "{" || token === "[") {
      depth += 1;
      output.push(token, newLine());
    } else if (token === "}" || token === "]") {
      depth -= 1;
      output.push(newLine(), token);
    } else if (token === ",") {
      output.push(token, newLine());
    } else if (token === ":") {
      output.push(": ");
    } else {
      output.push(token);
    }
  }
  return output.join("");
}

/**
 * Replaces each CR LF and each lone CR by LF, as a `<textarea>` does.
 * @param {string} text
 */
export function withLineFeeds(text) {
  return text.replace(/\r\n?/g, "\n");
}
