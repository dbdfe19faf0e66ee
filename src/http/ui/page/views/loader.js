// Loads the modules of `deferred.js`, which are most of the page.
//
// They are fetched as soon as the first view is on the screen. Waiting until the user needs them would be
// too late, because the member that serves them may have died by then.

import { connection, hasPassword, hasUnsavedEdits, setState } from "../lib/index.js";
import { button, notice, whenLoaded } from "../parts/index.js";

/** @typedef {typeof import("./deferred.js")} DeferredViews */

/** @type {{views?: DeferredViews, hasFailed?: boolean}} */
export const deferred = {};

/** @type {Promise<void> | undefined} */
let loading;

let isPreloadScheduled = false;
let hasSeenOutage = false;

/** Loads the modules once. Returns `undefined` if that fails, in which case `loadFailureBanner` appears. */
export async function loadDeferred() {
  loading ??= import("./deferred.js").then(
    (views) => setState(deferred, { views }),
    (error) => {
      console.error(error);
      setState(deferred, { hasFailed: true });
    },
  );
  await loading;
  return deferred.views;
}

/** Loads the modules after the browser has painted the current frame. */
export function preloadDeferred() {
  if (isPreloadScheduled) return;
  isPreloadScheduled = true;

  // A tab in the background paints nothing.
  if (document.hidden) {
    loadDeferred();
  } else {
    requestAnimationFrame(() => setTimeout(loadDeferred));
  }
}

/**
 * Renders something that requires the modules, or "Loading…" until they have arrived.
 * @param {(views: DeferredViews) => Child} render
 */
export function renderDeferred(render) {
  loadDeferred();
  return !deferred.hasFailed && whenLoaded({ data: deferred.views }, render);
}

/**
 * Returns a click handler that waits for the modules, and then calls `action`.
 * @param {(views: DeferredViews) => unknown} action
 */
export function deferredAction(action) {
  return async () => {
    const views = await loadDeferred();
    if (views) action(views);
  };
}

/** Reloads the page if an outage has kept the modules away, unless that would lose a login or an edit. */
export function reloadAfterOutage() {
  if (connection.error) {
    hasSeenOutage = true;
  } else if (hasSeenOutage && deferred.hasFailed && !hasPassword() && !hasUnsavedEdits()) {
    hasSeenOutage = false;
    location.reload();
  }
}

/** Browsers remember that a module has failed to load, so only reloading the page can fetch it again. */
export function loadFailureBanner() {
  return deferred.hasFailed && notice("bad", "A part of this page could not be loaded.",
    "You can only browse keys until you reload it.", button("Reload", () => location.reload()));
}
