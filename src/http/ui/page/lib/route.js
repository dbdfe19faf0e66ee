// Parses and builds the page's URLs. The fragment names a view and a key, as in `#/history/app/port` or
// `#/search/app?q=port`.

import { decodeKey, encodeKey, joinKey, splitKey } from "./keys.js";

/**
 * Identifies the current login in the entries of the browser's history, which a page cannot delete.
 * `endedLogins` are those whose entries must reveal nothing to the next user.
 */
let currentLogin = Date.now();
const endedLogins = new Set();

/** Call this after each navigation. If an earlier user has made the entry, it loses what that user typed. */
export function enterVisit() {
  if (endedLogins.has(history.state?.login)) {
    const { view, key } = currentRoute();
    history.replaceState({ login: currentLogin }, "", viewUrl(view === "search" ? "keys" : view, key));
  } else {
    history.replaceState({ ...history.state, login: currentLogin }, "");
  }
}

/** Hides the search terms and filters of a user who has left, also from the Back button. */
export function forgetVisits() {
  endedLogins.add(currentLogin);
  currentLogin += 1;
  enterVisit();
}

/**
 * Returns what `saveVisit` has stored in the current entry of the browser's history.
 * @returns {any}
 */
export function savedVisit() {
  return history.state?.view;
}

/**
 * Stores the state of the current view, such as its page, so that Back returns to it.
 * @param {object} view
 */
export function saveVisit(view) {
  history.replaceState({ ...history.state, view }, "");
}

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
