// Starts the page, and handles its keyboard shortcuts.
//
// The page uses no framework and no build step. Its modules form layers, and none imports from a layer above:
//
//   main.js, shell.js   the startup, and the layout around the views
//   views/              the screens, such as Keys and History, and their dialogs
//   parts/              building blocks: buttons, tables, dialogs, and the display of names and values
//   lib/                drawing, requests, live updates, permissions, and unsaved edits
//
// A view is a function that returns a description of elements. After any change of state, the whole page is
// described again, and `lib/dom.js` applies the difference to the document.
//
// Only the Keys view is loaded at the start. `views/loader.js` fetches the rest once that view is visible.
//
// Start with `views/search.js`, which is a small but complete view. Then read `lib/frame.js` and
// `lib/query.js` to see how views keep state and load data. A new file must be listed in `files.rs`.

import {
  currentRoute, discardUntouchedDrafts, enterVisit, followChanges, hasUnsavedEdits, pendingDrafts, redraw,
  session, setRootView,
} from "./lib/index.js";
import { escapeInvisible } from "./parts/index.js";
import { shell } from "./shell.js";
import { deferredAction, preloadDeferred, reloadAfterOutage } from "./views/loader.js";

/** Interval between periodic redraws, which update the countdowns and start the queries that are due. */
const TICK_MS = 1000;

/**
 * Maps each shortcut to the selector of the control that it clicks. If the control is missing, for example
 * because the user lacks the permission, the shortcut does nothing.
 */
const SHORTCUTS = new Map([
  ["/", ".search input"],
  ["e", ".button.edit"],
  ["f", "input.filter"],
  ["n", ".button.new"],
]);

const openReview = deferredAction((views) => views.openReview());

/** @param {KeyboardEvent} event */
function onKeyDown(event) {
  if (document.querySelector("dialog")) return;

  if (event.ctrlKey || event.metaKey) {
    if (event.key === "Enter" && pendingDrafts().length > 0) openReview();
    return;
  }

  const isTyping = document.activeElement?.matches("input, textarea");
  const selector = SHORTCUTS.get(event.key);
  if (isTyping || event.altKey || !selector) return;

  const control = document.querySelector(selector);
  if (control instanceof HTMLElement) {
    event.preventDefault();
    control.focus();
    control.click();
  }
}

function onNavigation() {
  enterVisit();
  const { view, key } = currentRoute();
  const title = key === "/" ? view : `${key} · ${view}`;
  document.title = `${escapeInvisible(title)} · Spinney`;

  // Close the editors in which nothing was typed, because they could show a stale value when the user
  // returns. This call also schedules the redraw that shows the new view.
  discardUntouchedDrafts();
}

/** A link within a view disappears with that view, so the new view gets the focus after it is drawn. */
function restoreFocus() {
  queueMicrotask(() => {
    if (document.activeElement === document.body) document.querySelector("main")?.focus();
  });
}

/**
 * Ignores the second click of a double click. The first may have put another button under the pointer, such
 * as one that discards an edit. Pagers and the tree are exempt, because users click them in quick succession.
 * @param {MouseEvent} event
 */
function ignoreRepeatedClick(event) {
  const control = event.target instanceof Element && event.target.closest("button, a");
  if (event.detail > 1 && control && !control.closest(".pager, .tree")) {
    event.preventDefault();
    event.stopPropagation();
  }
}

/**
 * Makes the browser ask for confirmation before it closes a tab with unsaved edits.
 * @param {BeforeUnloadEvent} event
 */
function onBeforeUnload(event) {
  if (hasUnsavedEdits()) event.preventDefault();
}

function onTick() {
  // The Keys view has usually done this already, but the page may be showing the login instead.
  if (session.me) preloadDeferred();
  reloadAfterOutage();

  if (!document.hidden) redraw();
}

setRootView(shell);
onNavigation();
followChanges();

setInterval(onTick, TICK_MS);
// This event also occurs between two entries with the same URL, and comes before any redraw of the new one.
addEventListener("popstate", enterVisit);
addEventListener("hashchange", onNavigation);
addEventListener("hashchange", restoreFocus);
addEventListener("click", ignoreRepeatedClick, { capture: true });
addEventListener("keydown", onKeyDown);
addEventListener("beforeunload", onBeforeUnload);
