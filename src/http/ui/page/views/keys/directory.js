// Shows a directory as a table of its children.

import {
  formatCount, formatSize, h, mayCreateIn, mayRead, mayWrite, nameOf, subtreeKey, viewUrl,
} from "../../lib/index.js";
import { button, countdown, emptyState, inputValue, pager, table, valuePreview } from "../../parts/index.js";
import { deferredAction } from "../loader.js";
import { PAGE_SIZES, nodeLabel, unsavedChildren } from "./listing.js";

/** @typedef {import("./listing.js").ListingOptions} ListingOptions */

const COLUMNS = [
  { title: "Name", className: "name" },
  { title: "Value", className: "preview" },
  { title: "TTL", className: "number" },
  { title: "Size", className: "detail" },
];

/** A character takes at most four bytes, so a filter of this length fits the server's limit of 256 bytes. */
const FILTER_CHARACTERS_MAX = 64;

/** @param {string} dir */
export function newKeyButton(dir) {
  const open = deferredAction((views) => views.openNewKeyDialog(dir));
  return mayCreateIn(dir) && button("New key", open, { classes: "primary.new", iconName: "add" });
}

/**
 * Renders the buttons for the actions that the user may perform on a directory.
 * @param {KeyNode} node
 */
export function directoryActions({ key: dir, expires }) {
  const actions = [newKeyButton(dir)];
  if (mayRead(subtreeKey(dir), true)) {
    const open = deferredAction((views) => views.openDownloadDialog(dir));
    actions.push(button("Download", open, { iconName: "download" }));
  }
  if (dir !== "/" && mayWrite(dir)) {
    const open = deferredAction((views) => views.openTtlDialog(dir, expires));
    actions.push(button("Set TTL", open, { iconName: "clock" }));
  }
  return actions;
}

/**
 * Renders one page of a directory. New keys that are not saved yet are listed first.
 * @param {Listing} listing
 * @param {ListingOptions} options
 * @param {(options: ListingOptions) => void} setOptions
 */
export function directoryTable({ node, children = [], offset, total }, { filter, from }, setOptions) {
  const unsaved = unsavedChildren(node.key, children)
    .filter(({ key }) => nameOf(key).toLowerCase().includes(filter?.toLowerCase() ?? ""));
  const isEmpty = total === 0 && unsaved.length === 0;

  // Once the user has typed a filter, its input stays, so that it cannot lose the focus.
  if (isEmpty && filter === undefined) {
    return mayRead(subtreeKey(node.key), true)
      ? emptyState("dir", "No keys yet", "Keys appear here as soon as they are written.")
      : emptyState("lock", "No keys that you may read", "Your roles do not cover all of this directory.");
  }

  const hasSeveralPages = total > PAGE_SIZES.table || offset > 0;
  const controls = h("header",
    h("input.filter", {
      type: "search",
      value: filter ?? "",
      "aria-label": "Filter by name",
      placeholder: "Filter by name",
      maxlength: FILTER_CHARACTERS_MAX,
      oninput: (event) => setOptions({ filter: inputValue(event) }),
    }),
    hasSeveralPages && h("input", {
      value: from ?? "",
      "aria-label": "Jump to a name",
      placeholder: "Jump to a name",
      oninput: (event) => setOptions({ filter, from: inputValue(event) || undefined }),
    }),
    filter && h("span.muted", { role: "status" }, formatCount(total, "match", "matches")),
    pager(offset, PAGE_SIZES.table, total, (next) => setOptions({ filter, offset: next })),
  );
  if (!isEmpty) return h("div.card.list", controls, table(COLUMNS, [...unsaved, ...children].map(childRow)));

  const link = h("a", { href: viewUrl("search", node.key, filter) }, "Search all names and values in it.");
  return h("div.card.list", controls, filter && h("p.muted", "No name in this directory matches. ", link));
}

/** @param {KeyNode} node */
function childRow(node) {
  const link = h("a.node", { href: viewUrl("keys", node.key) }, nodeLabel(node));
  const size = node.size !== undefined && formatSize(node.size);
  return { key: node.key, cells: [link, valuePreview(node), countdown(node.expires), size] };
}
