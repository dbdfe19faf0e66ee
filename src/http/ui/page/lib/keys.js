// Splits, compares and encodes keys. A key is a path such as `/app/port`, and its segments are called names.

/**
 * A key may contain bytes that are not valid UTF-8. The server represents such a byte by the code point
 * `RAW_BYTE_BASE + byte`, so that the key fits into a JSON string.
 */
export const RAW_BYTE_BASE = 0x10ff00;

/** The store uses `/_spinney` itself, so it keeps a user's key of that name with its `s` as a raw byte. */
const RESERVED_NAME = "_spinney";
const ESCAPED_RESERVED_NAME = RESERVED_NAME.replace("s", String.fromCodePoint(RAW_BYTE_BASE + 0x73));

/** Matches one percent-encoded character: a UTF-8 sequence of two to four bytes, or else a single byte. */
const ENCODED_CHARACTER =
  /%([cd]|e[\da-f]%[89ab]|f[0-4]%[89ab][\da-f]%[89ab])[\da-f]%[89ab][\da-f]|%[\da-f]{2}/gi;

/**
 * Splits a key into its names. Empty names, `.` and `..` are dropped.
 * @param {string} key
 */
export function splitKey(key) {
  return key.split("/").filter((name) => name !== "" && name !== "." && name !== "..");
}

/**
 * Returns the key with these names, spelt as the server spells it.
 * @param {string[]} names
 */
export function joinKey(names) {
  return `/${(names[0] === RESERVED_NAME ? names.with(0, ESCAPED_RESERVED_NAME) : names).join("/")}`;
}

/**
 * Spells `_spinney` in a text as the user has typed it.
 * @param {string} text
 */
export function unescapeReserved(text) {
  return text.replaceAll(ESCAPED_RESERVED_NAME, RESERVED_NAME);
}

/**
 * Returns the last name of a key, or an empty string for the root.
 * @param {string} key
 */
export function nameOf(key) {
  return key.slice(key.lastIndexOf("/") + 1);
}

/**
 * Returns the directory that contains a key. The root is its own parent.
 * @param {string} key
 */
export function parentOf(key) {
  return joinKey(splitKey(key).slice(0, -1));
}

/**
 * Whether `key` is `dir` itself or lies below it.
 * @param {string} key
 * @param {string} dir
 */
export function isWithin(key, dir) {
  return dir === "/" || key === dir || key.startsWith(`${dir}/`);
}

/**
 * Whether two keys are equal, or one lies below the other.
 * @param {string} left
 * @param {string} right
 */
export function keysOverlap(left, right) {
  return isWithin(left, right) || isWithin(right, left);
}

/**
 * Percent-encodes a key or a name for a URL. Slashes are kept.
 * @param {string} key
 */
export function encodeKey(key) {
  return key.replace(/[^/]/gu, (character) => {
    const codePoint = character.codePointAt(0) ?? 0;
    if (codePoint < RAW_BYTE_BASE) return encodeURIComponent(character);

    const byte = codePoint - RAW_BYTE_BASE;
    return `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
  });
}

/**
 * Reverses `encodeKey`. It never throws, because users can type anything into the address bar.
 * @param {string} path
 */
export function decodeKey(path) {
  // NUL is valid UTF-8, but the server represents it as a raw byte, too.
  const withoutNul = path.replaceAll("%00", String.fromCodePoint(RAW_BYTE_BASE));

  return withoutNul.replace(ENCODED_CHARACTER, (encoded) => {
    try {
      return decodeURIComponent(encoded);
    } catch {
      // The sequence is not valid UTF-8, so keep each of its bytes as a raw byte.
      return encoded.replace(/%(\w\w)/g, (_, hex) => String.fromCodePoint(RAW_BYTE_BASE + parseInt(hex, 16)));
    }
  });
}
