// Redraws the page, and keeps the state of views from one redraw to the next.
//
// Each redraw is called a frame. Views are plain functions that run again in every frame, so they keep their
// state with `remember`. State that no view asks for during a frame is dropped. As a result, views need no
// cleanup code, and memory does not grow while the user browses.

import { patch } from "./dom.js";

/** @type {() => Child} */
let rootView = () => "";
let isRedrawScheduled = false;

/** The state that views have asked for in the current frame, by ID. */
let currentStates = new Map();

/** While a frame is being drawn, the state of the previous frame, by ID. */
let previousStates = new Map();

/**
 * Sets the function that describes the whole page.
 * @param {() => Child} view
 */
export function setRootView(view) {
  rootView = view;
}

/** Schedules a redraw for when the running code has returned. Several calls result in a single redraw. */
export function redraw() {
  if (isRedrawScheduled) return;
  isRedrawScheduled = true;
  queueMicrotask(drawFrame);
}

function drawFrame() {
  isRedrawScheduled = false;
  previousStates = currentStates;
  currentStates = new Map();

  patch(document.body, rootView());
  previousStates.clear();
}

/**
 * Returns the state named `id`. If neither this frame nor the previous one has used it, `create` makes it.
 * @template T
 * @param {string} id A name that is unique on the whole page.
 * @param {() => T} create
 * @returns {T}
 */
export function remember(id, create) {
  if (!currentStates.has(id)) {
    const state = previousStates.has(id) ? previousStates.get(id) : create();
    currentStates.set(id, state);
  }
  return currentStates.get(id);
}

/**
 * Returns the result of `compute`, and reuses it in later frames until one of the `inputs` changes.
 * @template T
 * @param {string} id A name that is unique on the whole page.
 * @param {unknown[]} inputs They are compared with `===`.
 * @param {() => T} compute
 * @returns {T}
 */
export function cached(id, inputs, compute) {
  const cache = remember(id, () => ({ inputs, result: compute() }));
  if (inputs.some((input, i) => input !== cache.inputs[i])) {
    cache.result = compute();
    cache.inputs = inputs;
  }
  return cache.result;
}

/**
 * Returns all state that the views on the screen have stored with `remember`.
 * @returns {Iterable<unknown>}
 */
export function rememberedStates() {
  return currentStates.values();
}

/** Drops all state that views have stored with `remember`, including the results of their queries. */
export function forgetStates() {
  currentStates.clear();
  redraw();
}

/**
 * Assigns `fields` to `state`, and schedules a redraw.
 * @template {object} T
 * @param {T} state
 * @param {Partial<T>} fields
 */
export function setState(state, fields) {
  Object.assign(state, fields);
  redraw();
}
