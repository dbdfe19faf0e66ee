// Drawing of the page, and state that lasts as long as the part of the page that uses it.

import { patch } from "./dom.js";

/** The description of the whole page, which `main.js` sets. */
export const page = { view: /** @type {() => Child} */ (() => "") };
let isScheduled = false;

/** State that the current frame has asked for. */
let states = new Map();
/** State of the frame before. What the current frame does not ask for is dropped, so memory stays flat. */
let earlier = new Map();

/** Draws the page again, once for all calls of the current task. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    [earlier, states] = [states, new Map()];
    patch(document.body, page.view());
    earlier.clear();
  });
}

/**
 * Returns the state with the name `id`, which `create` makes if the frame before had none.
 * @template T @param {string} id @param {() => T} create @returns {T}
 */
export function remember(id, create) {
  if (!states.has(id)) states.set(id, earlier.has(id) ? earlier.get(id) : create());
  return states.get(id);
}

/**
 * Returns the result of `compute`, which runs again only when one of its `inputs` changes.
 * @template T @param {string} id @param {unknown[]} inputs @param {() => T} compute @returns {T}
 */
export function cached(id, inputs, compute) {
  const cache = remember(id, () => ({ inputs, result: compute() }));
  const isCurrent = inputs.every((input, i) => input === cache.inputs[i]);
  return (isCurrent ? cache : Object.assign(cache, { inputs, result: compute() })).result;
}

/** Returns all state that is in use. @returns {Iterable<unknown>} */
export const remembered = () => states.values();

/** Changes `state`, and draws the page again. @template {object} T @param {T} state @param {Partial<T>} to */
export function change(state, to) {
  Object.assign(state, to);
  redraw();
}
