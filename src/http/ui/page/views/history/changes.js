// The changes of one edit, or of a revert, each with its difference.

import { namesOf, path, query, whole } from "../../lib/index.js";
import { changeCard, difference, pages } from "../../parts/index.js";

const CHANGES_PER_PAGE = 10;

/** The history has this character in place of a byte that is not UTF-8. */
export const REPLACEMENT = "\ufffd";

/**
 * @param {string} id @param {string} key A key at or above all changes. @param {Change[]} changes
 * @param {[number, number]} indexes Indexes of the store before and after the changes.
 */
export function changeList(id, key, changes, [from, to]) {
  /** @type {Loaded<{secrets: string[]}>} */
  const outline = query(`secrets ${key}`, path("settings", whole(key), { outline: true }), { follows: key });
  const { offset, buttons } = pages(id, changes.length, CHANGES_PER_PAGE, "changes");
  const cards = changes.slice(offset, offset + CHANGES_PER_PAGE).map(({ action, node, prevNode }, i) => {
    const isRemoval = ["delete", "compareAndDelete", "expire"].includes(action);
    const [before, after] = [exact(prevNode, from), isRemoval ? undefined : exact(node, to)];
    // Values wait until the secrets are known, and count as secrets if that fails.
    const isSecret = outline.data?.secrets.some((pattern) => matches(node.key, pattern)) ?? true;
    return changeCard(node.key, before, after, undefined,
      (outline.data || outline.error) && difference(`${id} ${offset + i}`, before, after, isSecret));
  });
  return [cards, buttons];
}

/** Reads the bytes of a value that is not UTF-8. @param {KeyNode | undefined} node @param {number} index */
function exact(node, index) {
  if (!node?.value?.includes(REPLACEMENT)) return node;
  const stored = path("nodes", node.key, { index, reveal: true });
  return query(stored, stored).data?.node ?? node;
}

/** Whether a pattern of secrets covers `key`, by the rule in `docs/operations/settings-admin.md`. @param {string} key */
function matches(key, /** @type {string} */ pattern) {
  const [names, wanted] = [key, pattern].map((any) => namesOf(any.toLowerCase().replaceAll("-", "_")));
  const agrees = wanted.slice(0, names.length).every((name, i) => name === "*" || name === names[i]);
  return agrees && (wanted.length <= names.length || wanted[names.length] === "*");
}
