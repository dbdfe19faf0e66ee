// One page of a directory, and the label of a node, for the tree and the table.

import { change, drafts, h, isPending, nameOf, path, query, remember } from "../../lib/index.js";
import { exact, icon } from "../../parts/index.js";

/** Children on a page. Time and memory depend on this, not on the size of the directory. */
export const PAGE = { tree: 25, view: 50 };

/** @typedef {{offset?: number, from?: string, reveal?: boolean}} Position */

/**
 * Reads a node with a page of its children, and follows its changes.
 * @param {keyof typeof PAGE} owner The part of the page that turns the pages. @param {string} key
 */
export function listing(owner, key) {
  const state = remember(`${owner} ${key}`, () => ({ position: /** @type {Position} */ ({}) }));
  const { position } = state;
  /** @type {Loaded<Listing>} */
  const page = query(owner + key, path("nodes", key, { limit: PAGE[owner], ...position }), { follows: key });
  return { page, position, go: (/** @type {Position} */ to) => change(state, { position: to }) };
}

/** Icon and name of a node, and whether it has an unsaved edit. @param {KeyNode} node */
export function nodeLabel({ key, dir, v3 }) {
  // An escaped name means nothing to the writer of the key.
  const name = v3 && nameOf(key).startsWith("_%") ? v3 : nameOf(key);
  const draft = drafts.get(key);
  return [
    icon(dir ? "dir" : "file"),
    h(draft?.kind === "remove" ? "s.label" : "span.label", exact(name || "All keys")),
    isPending(draft) && h("span.dot.warn", { role: "img", "aria-label": "unsaved", title: "Unsaved edit" }),
  ];
}
