// The Search view. It lists the keys whose name or value contains a text.

import { apiPath, formatCount, h, nameOf, parentOf, query, refreshAll, viewUrl } from "../lib/index.js";
import {
  button, countdown, emptyState, highlightMatch, icon, inlineText, keyText, notice, table, valuePreview,
  whenLoaded,
} from "../parts/index.js";

const COLUMNS = [
  { title: "Key", className: "path" },
  { title: "Value", className: "preview" },
  { title: "TTL", className: "number" },
];

/** @param {Route} route */
export function searchView({ key, searchText }) {
  if (!searchText) {
    return emptyState("search", "Search names and values", "Type in the search box above, and press Enter.");
  }

  // A search may scan the whole store, so it is not repeated automatically when keys change.
  const result = query(`search ${key} ${searchText}`, apiPath("search", key, { q: searchText }));

  const title = h("h1", "Results for “", inlineText(searchText), "”", key !== "/" && [" in ", keyText(key)]);
  return [
    h("header.heading", title, button("Search again", refreshAll)),
    whenLoaded(result, (response) => searchResults(response, searchText)),
  ];
}

/**
 * @param {{matches: KeyNode[], searched: number, stopped?: string}} response
 * @param {string} searchText
 */
function searchResults({ matches, searched, stopped }, searchText) {
  const rows = matches.map((node) => matchRow(node, searchText));
  return [
    h("p.facts", `${formatCount(matches.length, "match", "matches")} in ${formatCount(searched, "key")}`),
    stopped && notice("info", "The search reached its limit, so there may be more matches.",
      "Use a longer search term, or choose a directory in the tree to search only there."),
    rows.length > 0
      ? h("div.card.list", table(COLUMNS, rows))
      : emptyState("search", "Nothing found", "Try a shorter search term. Secret values are not searched."),
  ];
}

/**
 * @param {KeyNode} node
 * @param {string} searchText
 */
function matchRow(node, searchText) {
  const { key, excerpt } = node;

  const parent = parentOf(key);
  const prefix = h("span.muted", parent !== "/" && keyText(parent), "/");
  const link = h("a.node", { href: viewUrl("keys", key) },
    icon(node.dir ? "dir" : "file"),
    h("span.label", { dir: "ltr" }, prefix, highlightMatch(nameOf(key), searchText)),
  );

  // The server sends an excerpt only if the match is in the value.
  const value = excerpt === undefined ? valuePreview(node) : h("code", highlightMatch(excerpt, searchText));
  return { key, cells: [link, value, countdown(node.expires)] };
}
