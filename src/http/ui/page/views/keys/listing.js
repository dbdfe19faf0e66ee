// The code that the tree and the table of a directory share: loading a page of children, and labelling them.

import {
  V3_ESCAPE, V3_RELATIVE_DIR, apiPath, drafts, h, isPending, isWithin, joinKey, nameOf, pendingDrafts, query,
  remember, saveVisit, savedVisit, setState, splitKey, storeNow,
} from "../../lib/index.js";
import { exactText, icon } from "../../parts/index.js";

/** Number of children per page. Only one page is loaded, so a huge directory is as cheap as a small one. */
export const PAGE_SIZES = { tree: 25, table: 50 };

/** Maximum length of an unsaved value in a list. The server truncates stored values similarly. */
const PREVIEW_CHARACTERS_MAX = 200;

/**
 * @typedef {object} ListingOptions
 * @property {number} [offset] The position of the first child on the page.
 * @property {string} [from] Instead of `offset`, the name at which the page starts.
 * @property {string} [filter] Lists only the children whose names contain this text.
 * @property {boolean} [reveal] Whether to load the node's value even if it is a secret.
 */

/**
 * Loads a node with one page of its children, and keeps both up to date. `setOptions` replaces all options,
 * for example to load another page.
 * @param {keyof typeof PAGE_SIZES} owner The tree and the table each remember their own page.
 * @param {string} key
 */
export function listingQuery(owner, key) {
  // The browser's history keeps the table's page, so that Back returns to it.
  const isTable = owner === "table";
  /** @type {{options: ListingOptions, isPolled?: boolean}} */
  const state = remember(`${owner} ${key}`, () => ({ options: (isTable && savedVisit()) || {} }));

  /** @param {ListingOptions} options */
  function setOptions(options) {
    setState(state, { options });
    if (isTable) saveVisit({ ...options, reveal: undefined });
  }

  const path = apiPath("nodes", key, { limit: PAGE_SIZES[owner], ...state.options });
  /** @type {QueryResult<Listing>} */
  const result = query(`${owner} ${key}`, path, { watchedKey: key, isPolled: state.isPolled });
  state.isPolled = result.data && mayChangeUnannounced(result.data);
  return { result, options: state.options, setOptions };
}

/**
 * Whether a listing needs polling. The stream of changes omits renewals, and keys that the user cannot read.
 * @param {Listing} listing
 */
function mayChangeUnannounced({ node, children = [], expires_with: expiringDir }) {
  const isOverdue = (/** @type {{expires?: number}} */ { expires = Infinity }) => expires < storeNow();
  return [node, expiringDir ?? {}, ...children].some(isOverdue) || children.some((child) => child.unreadable);
}

/**
 * Returns a node for each child of `dir` that will exist only after the user has saved. That includes the
 * directories above a new key.
 * @param {string} dir
 * @param {KeyNode[]} storedChildren These keys are already listed, so they are skipped.
 */
export function unsavedChildren(dir, storedChildren = []) {
  /** @type {Map<string, KeyNode>} */
  const nodes = new Map();
  for (const { key, base, kind, text, isSecret = true } of pendingDrafts()) {
    if (base || key === dir || !isWithin(key, dir)) continue;

    const child = joinKey(splitKey(key).slice(0, splitKey(dir).length + 1));
    const isDir = child !== key || kind === "mkdir";
    const value = isSecret ? undefined : text.slice(0, PREVIEW_CHARACTERS_MAX);
    nodes.set(child, { key: child, dir: isDir, secret: isSecret, value });
  }
  for (const { key } of storedChildren) nodes.delete(key);
  return [...nodes.values()];
}

/**
 * Renders the icon and name of a node. A dot marks an unsaved edit, and an unsaved deletion is struck out.
 * @param {KeyNode} node
 */
export function nodeLabel({ key, dir, v3 }) {
  // A key of etcd's v3 API that is not a valid path is stored under an escaped name. Show the original key,
  // because the user would not recognise the escaped one.
  const isEscaped = nameOf(key).startsWith(V3_ESCAPE);
  const name = v3 && isEscaped ? v3 : nameOf(key);

  const draft = drafts.get(key);
  return [
    icon(dir ? "dir" : "file"),
    h(draft?.kind === "remove" ? "s.label" : "span.label", exactText(name || "All keys")),
    key === V3_RELATIVE_DIR && h("span.hint", { title: "The v3 keys without a leading slash" }, "v3 keys"),
    isEscaped && h("span.hint", { title: "This v3 key is stored under an escaped name" }, "v3"),
    isPending(draft) && h("span.dot.warn", { role: "img", "aria-label": "unsaved", title: "Unsaved edit" }),
  ];
}
