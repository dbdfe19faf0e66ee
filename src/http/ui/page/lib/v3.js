// Relates the keys of etcd's v3 API to paths in the tree. The rules are in
// `docs/reference/etcd-differences.md`.

import { bytesOf, toHex } from "./bytes.js";

/** The directory that stores the v3 keys that do not begin with a slash. */
export const V3_RELATIVE_DIR = "/~";

/** Starts the name for a part of a v3 key that is not a valid name. The part's bytes follow in hex. */
export const V3_ESCAPE = "_%";

/** The name under which a directory stores the value of the v3 key that has the directory's own path. */
export const V3_OWN_VALUE = "_%value";

/**
 * Returns the path of a v3 key that does not begin with a slash. For example, `a//b` becomes `/~/a/_%/b`.
 * @param {string} v3Key
 */
export function pathOfRelativeKey(v3Key) {
  const names = v3Key.split("/").map((part) => {
    const needsEscape = ["", ".", ".."].includes(part) || part.startsWith(V3_ESCAPE) || part.includes("\0");
    return needsEscape ? V3_ESCAPE + toHex(bytesOf({ value: part })).replace(/\s/g, "") : part;
  });
  return [V3_RELATIVE_DIR, ...names].join("/");
}
