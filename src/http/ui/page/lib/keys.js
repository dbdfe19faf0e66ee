// Keys as the server stores them: a byte that is not UTF-8 is the character `RAW_BYTES` plus that byte.

export const RAW_BYTES = 0x10ff00;

/** @param {string} key */
export const namesOf = (key) => key.split("/").filter((name) => !["", ".", ".."].includes(name));

/** @param {string[]} names */
export const keyOf = (names) => `/${names.join("/")}`;

/** @param {string} key */
export const nameOf = (key) => key.slice(key.lastIndexOf("/") + 1);

/** @param {string} key */
export const parentOf = (key) => keyOf(namesOf(key).slice(0, -1));

/** Whether `key` is `dir` or below it. @param {string} key @param {string} dir */
export const isWithin = (key, dir) => dir === "/" || key === dir || key.startsWith(`${dir}/`);

/** Whether one key is within the other. @param {string} a @param {string} b */
export const isRelated = (a, b) => isWithin(a, b) || isWithin(b, a);

/** Encodes a key or a name for a URL. @param {string} key */
export function encodeKey(key) {
  return key.replace(/[^/]/gu, (character) => {
    const byte = (character.codePointAt(0) ?? 0) - RAW_BYTES;
    return byte >= 0 ? `%${byte.toString(16).toUpperCase().padStart(2, "0")}` : encodeURIComponent(character);
  });
}

/** Decodes what `encodeKey` returns. Any text is accepted, because users type URLs. @param {string} path */
export function decodeKey(path) {
  const character = /%([cd]|e[\da-f]%[89ab]|f[0-4]%[89ab][\da-f]%[89ab])[\da-f]%[89ab][\da-f]|%[\da-f]{2}/gi;
  return path.replaceAll("%00", String.fromCodePoint(RAW_BYTES)).replace(character, (codes) => {
    try {
      return decodeURIComponent(codes);
    } catch {
      return codes.replace(/%(\w\w)/g, (_, hex) => String.fromCodePoint(RAW_BYTES + parseInt(hex, 16)));
    }
  });
}
