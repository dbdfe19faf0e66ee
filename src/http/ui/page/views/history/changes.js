// Lists the changes of an edit or of a planned revert, each with the difference between its two values.

import { apiPath, query, splitKey, subtreeKey } from "../../lib/index.js";
import { changeCard, difference } from "../../parts/difference.js";
import { paginate } from "../../parts/index.js";

const CHANGES_PER_PAGE = 10;
const REMOVING_ACTIONS = ["delete", "compareAndDelete", "expire"];

/** In the history, the server replaces bytes that are not valid UTF-8 by this character. */
export const REPLACEMENT_CHARACTER = "\ufffd";

/**
 * @param {string} id A unique name, under which the current page is remembered.
 * @param {string} key A key at or above all changed keys.
 * @param {Change[]} changes
 * @param {{before: number, after: number}} indexes The indexes at which the old and new values can be read.
 */
export function changeList(id, key, changes, indexes) {
  // The history does not mark secrets, so ask the server which keys are secret.
  const outlinePath = apiPath("settings", subtreeKey(key), { outline: true });
  /** @type {QueryResult<{secrets: string[]}>} */
  const outline = query(`secrets ${key}`, outlinePath, { watchedKey: key });
  const isOutlineLoading = !outline.data && !outline.error;

  const { offset, buttons } = paginate(id, changes.length, CHANGES_PER_PAGE, "changes");
  const cards = changes.slice(offset, offset + CHANGES_PER_PAGE).map(({ action, node, prevNode }, i) => {
    const before = withOriginalBytes(prevNode, indexes.before);
    const after = REMOVING_ACTIONS.includes(action) ? undefined : withOriginalBytes(node, indexes.after);

    // Show no value until the secrets are known. If that request fails, treat every value as a secret.
    const isSecret = outline.data?.secrets.some((pattern) => matchesSecret(node.key, pattern)) ?? true;
    const content = !isOutlineLoading && difference(`${id} ${offset + i}`, before, after, isSecret);
    return changeCard(node.key, before, after, undefined, content);
  });
  return [cards, buttons];
}

/**
 * If the history has replaced bytes in a node's value, loads the exact value that the node had at `index`.
 * Returns `node` unchanged until that has arrived, or if nothing was replaced.
 * @param {KeyNode | undefined} node
 * @param {number} index
 */
function withOriginalBytes(node, index) {
  if (!node?.value?.includes(REPLACEMENT_CHARACTER)) return node;

  const path = apiPath("nodes", node.key, { index, reveal: true });
  return query(path, path).data?.node ?? node;
}

/**
 * Whether a pattern makes `key` a secret. A `*` in the pattern matches any one name. The rules are in
 * `docs/reference/settings-reports.md`.
 * @param {string} key
 * @param {string} pattern
 */
function matchesSecret(key, pattern) {
  const names = normalizedNames(key);

  for (const [i, expected] of normalizedNames(pattern).entries()) {
    // If the key ends just before a `*`, it may store a whole list as JSON, including the secrets in it.
    if (i === names.length) return expected === "*";
    if (expected !== "*" && expected !== names[i]) return false;
  }
  return true;
}

/**
 * Splits a key so that its names compare equal regardless of case, and of `-` versus `_`.
 * @param {string} key
 */
function normalizedNames(key) {
  return splitKey(key.toLowerCase().replaceAll("-", "_"));
}
