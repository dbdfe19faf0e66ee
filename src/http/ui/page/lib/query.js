// Loads the data that views display.
//
// A view calls `query` in every frame, and immediately receives the latest result. The request runs in the
// background, and the page is redrawn when it completes. It is repeated when the keys that it covers change.

import { ERROR_CODE, asApiError, callApi } from "./api.js";
import { redraw, remember, rememberedStates } from "./frame.js";
import { keysOverlap } from "./keys.js";

/**
 * After a request, a query pauses this many times as long as the request took, within the two limits below.
 * Otherwise, keys that change constantly would make the page flood the server.
 */
const PAUSE_FACTOR = 15;
const PAUSE_MS_MIN = 900;
const PAUSE_MS_MAX = 8000;

/** A GET request that is repeated as needed, and its latest result. */
class Query {
  /** @type {QueryResult<any>} */
  result = {};

  path = "";

  /** A change of this key, or of a key above or below it, makes the result stale. Empty if there is none. */
  watchedKey = "";

  /** Whether only edits make the result stale, and changes of keys that are kept alive do not. */
  isEditsOnly = false;

  /**
   * A stale query reloads after its pause. An urgent one skips the pause, because the user is waiting for it.
   * @type {"fresh" | "stale" | "urgent"}
   */
  freshness = "urgent";

  isLoading = false;

  /** The end of the pause after the last request, on the clock of `performance.now()`. */
  pausedUntil = 0;

  lastDurationMs = 0;

  async loadIfDue() {
    const start = performance.now();
    if (this.isLoading || this.freshness === "fresh") return;
    if (this.freshness === "stale" && start < this.pausedUntil) return;

    // Mark the query as fresh before the request, so that a change during the request causes another one.
    this.freshness = "fresh";
    this.isLoading = true;
    try {
      this.result = { data: await callApi(this.path) };
    } catch (caught) {
      // Keep showing the old data while the server is unreachable. A banner warns that it may be stale.
      const error = asApiError(caught);
      this.result = { data: error.isTransient ? this.result.data : undefined, error };
    }
    this.isLoading = false;

    // Only the quicker of the last two requests counts. Otherwise a single slow request, which is common
    // while the page starts, would hide the next change for several seconds.
    const end = performance.now();
    const durationMs = Math.min(end - start, this.lastDurationMs);
    this.lastDurationMs = end - start;
    this.pausedUntil = end + Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, PAUSE_FACTOR * durationMs));
    redraw();
  }
}

/**
 * Returns the latest result of the query named `id`, and starts a request if one is due. If `path` differs
 * from the previous call, the old result is returned until the new one arrives.
 * @param {string} id
 * @param {string} path
 * @param {object} options
 * @param {string} [options.watchedKey] Reload when this key, or a key above or below it, changes.
 * @param {boolean} [options.isEditsOnly] Ignore the changes that the history omits, such as heartbeats.
 * @param {boolean} [options.isPolled] Reload periodically, for data that can change while no key does.
 */
export function query(id, path, { watchedKey = "", isEditsOnly = false, isPolled } = {}) {
  const state = remember(`query ${id}`, () => new Query());

  // A permission can return before the page has noticed that it was revoked.
  const { error } = state.result;
  const mayRecover = error?.isTransient || error?.code === ERROR_CODE.unauthorized;

  if (state.path !== path) {
    state.freshness = "urgent";
  } else if (state.freshness === "fresh" && (isPolled || mayRecover)) {
    state.freshness = "stale";
  }
  state.path = path;
  state.watchedKey = watchedKey;
  state.isEditsOnly = isEditsOnly;

  state.loadIfDue();
  return state.result;
}

function activeQueries() {
  return [...rememberedStates()].filter((state) => state instanceof Query);
}

/**
 * Marks the queries that watch one of the changed keys as stale, and starts all requests that are due.
 * @param {string[]} changedKeys
 * @param {string[]} editedKeys The keys whose changes the history records.
 */
export function invalidateKeys(changedKeys, editedKeys) {
  for (const active of activeQueries()) {
    const { watchedKey, freshness } = active;
    const keys = active.isEditsOnly ? editedKeys : [...changedKeys, ...editedKeys];
    if (watchedKey && freshness === "fresh" && keys.some((key) => keysOverlap(key, watchedKey))) {
      active.freshness = "stale";
    }
    active.loadIfDue();
  }
}

/** Reloads all data on the screen without a pause, for example after the user has saved an edit. */
export function refreshAll() {
  for (const active of activeQueries()) active.freshness = "urgent";
  redraw();
}
