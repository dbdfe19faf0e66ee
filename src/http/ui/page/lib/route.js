// The URL's fragment names the view and its key, as in `#/history/app/port` or `#/search/app?q=port`.

import { decodeKey, encodeKey, keyOf, namesOf } from "./keys.js";

/** @returns {Route} */
export function currentRoute() {
  const [path, ...parameters] = location.hash.slice(1).split("?");
  const [view = "keys", ...names] = namesOf(decodeKey(path));
  return { view, key: keyOf(names), text: new URLSearchParams(parameters.join("?")).get("q") ?? "" };
}

/** Returns the URL of a view. @param {string} view */
export function href(view, key = "/", text = "") {
  return `#/${view}${key === "/" ? "" : encodeKey(key)}${text && `?${new URLSearchParams({ q: text })}`}`;
}
