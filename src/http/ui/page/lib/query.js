// Data that a view shows. It is read when the view first asks, and again when its keys change.

import { asApiError, call } from "./api.js";
import { redraw, remember, remembered } from "./frame.js";
import { isRelated } from "./keys.js";

/** Pause between two reads of a query, unless the user waits. A slow read is followed by a longer one. */
const [PAUSE_MS_MIN, PAUSE_MS_MAX, PAUSE_FACTOR] = [900, 8000, 15];

class Query {
  /** @type {Loaded<any>} */
  result = {};
  path = "";
  /** Key whose changes, and those above and below it, make the data stale. */
  follows = "";
  /** @type {"fresh" | "stale" | "urgent"} */
  state = "urgent";
  /** End of the pause. It is infinite during a read. */
  restsUntil = 0;

  async readIfDue() {
    const start = performance.now();
    if (this.restsUntil === Infinity || this.state === "fresh") return;
    if (this.state === "stale" && start < this.restsUntil) return;
    [this.restsUntil, this.state] = [Infinity, "fresh"];
    this.result = await call(this.path).then((data) => ({ data }), (caught) => {
      const error = asApiError(caught);
      // The last data stays while the server is away. The banner says so.
      return { data: error.isTemporary ? this.result.data : undefined, error };
    });
    const end = performance.now();
    this.restsUntil = end + Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, PAUSE_FACTOR * (end - start)));
    redraw();
  }
}

/**
 * Returns the result of the query `id`. If its `path` is new, the old data stays until the new has arrived.
 * @param {string} id @param {string} path
 * @param {{follows?: string, isPolled?: boolean}} options Polling is for data that no key stands for.
 */
export function query(id, path, { follows = "", isPolled } = {}) {
  const it = remember(`query ${id}`, () => new Query());
  if (it.path !== path) it.state = "urgent";
  if (it.state === "fresh" && (isPolled || it.result.error?.isTemporary)) it.state = "stale";
  Object.assign(it, { path, follows }).readIfDue();
  return it.result;
}

const queries = () => [...remembered()].filter((state) => state instanceof Query);

/** Marks the queries as stale that follow one of `keys`. @param {string[]} keys */
export function keysChanged(keys) {
  for (const it of queries().filter(({ follows, state }) => follows && state === "fresh")) {
    if (keys.some((key) => isRelated(key, it.follows))) it.state = "stale";
  }
  queries().forEach((it) => it.readIfDue());
}

/** Reads all data again, as after a write of this page. */
export function refreshAll() {
  for (const it of queries()) it.state = "urgent";
  redraw();
}
