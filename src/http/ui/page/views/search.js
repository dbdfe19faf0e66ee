// Results of a search in names and values.

import { count, h, href, nameOf, parentOf, path, query, refreshAll } from "../lib/index.js";
import {
  button, countdown, empty, highlighted, icon, inline, keyText, loaded, notice, preview, table,
} from "../parts/index.js";

/** A search reads the whole store, so it does not follow changes. @param {Route} route */
export function searchView({ key, text }) {
  if (!text) return empty("search", "Search names and values", "Type in the field at the top.");
  const results = query(`search ${key} ${text}`, path("search", key, { q: text }));
  const title = h("h1", "Results for “", inline(text), "”", key !== "/" && [" in ", keyText(key)]);
  const again = button("Search again", refreshAll);
  return [h("header.heading", title, again), loaded(results, (data) => found(data, text))];
}

/** @param {{matches: KeyNode[], searched: number, stopped?: string}} data @param {string} text */
function found({ matches, searched, stopped }, text) {
  const rows = matches.map((node) => {
    const dir = h("span.muted", parentOf(node.key) !== "/" && keyText(parentOf(node.key)), "/");
    const name = h("a.node", { href: href("keys", node.key) }, icon(node.dir ? "dir" : "file"),
      h("span.label", { dir: "ltr" }, dir, highlighted(nameOf(node.key), text)));
    const value = node.excerpt === undefined ? preview(node) : h("code", highlighted(node.excerpt, text));
    return { key: node.key, cells: [name, value, countdown(node.expires)] };
  });
  return [
    h("p.facts", `${count(matches.length, "match", "matches")} in ${count(searched, "key")}`),
    stopped && notice("info", "The search stopped at its limit.",
      "There may be more. Type a longer text, or choose a directory in the tree to search only there."),
    rows.length > 0 ? h("div.card.list", table(["Key.path", "Value.preview", "TTL.number"], rows))
      : empty("search", "Nothing found", "Try a shorter text. The values of secrets are not searched."),
  ];
}
