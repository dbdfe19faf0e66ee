// Parses and builds the page's URLs. The fragment names a view and a key, as in `#/history/app/port` or
// `#/search/app?q=port`.

import { decodeKey, encodeKey, joinKey, splitKey } from "./keys.js";

/** @returns {Route} */
export function currentRoute() {
  // The query string begins at the first question mark, and may contain further ones.
  const [path, ...queryParts] = location.hash.slice(1).split("?");
  const parameters = new URLSearchParams(queryParts.join("?"));
  const [view = "keys", ...names] = splitKey(decodeKey(path));

  return { view, key: joinKey(names), searchText: parameters.get("q") ?? "" };
}

/**
 * Returns the URL that opens `key` in a view.
 * @param {string} view
 */
export function viewUrl(view, key = "/", searchText = "") {
  let url = `#/${view}`;
  if (key !== "/") url += encodeKey(key);
  if (searchText) url += `?${new URLSearchParams({ q: searchText })}`;
  return url;
}
