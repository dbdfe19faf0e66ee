// The start of the page, and its shortcuts.
//
//   main.js, shell.js   start and frame
//   views/              one function for each view: from the URL and its queries to a description of elements
//   parts/              controls, dialogs, and safe forms of names, values and differences
//   lib/                drawing, requests, live queries, permissions, and unsaved edits
//
// Imports point down. After any change of state, the whole page is described again, and `lib/dom.js` applies
// the difference.

import {
  currentRoute, discard, drafts, followChanges, isPending, page, pendingDrafts, redraw,
} from "./lib/index.js";
import { plain } from "./parts/index.js";
import { shell } from "./shell.js";
import { review } from "./views/saving.js";

/** Interval between frames, in which TTLs count down and queries that are due start. */
const TICK_MS = 1000;

/** The control that each key stands for. A control that the user's roles hide has no shortcut either. */
const SHORTCUTS = new Map([["/", ".search input"], ["e", ".button.edit"], ["n", ".button.new"]]);

/** @param {KeyboardEvent} event */
function onKey(event) {
  if (document.querySelector("dialog")) return;
  const hasCommand = event.ctrlKey || event.metaKey;
  if (hasCommand && event.key === "Enter" && pendingDrafts().length > 0) return review();
  if (hasCommand || event.altKey || document.activeElement?.matches("input, textarea")) return;
  const control = SHORTCUTS.has(event.key) && document.querySelector(`${SHORTCUTS.get(event.key)}`);
  if (!(control instanceof HTMLElement)) return;
  event.preventDefault();
  control.focus();
  control.click();
}

function onNavigation() {
  const { view, key } = currentRoute();
  document.title = `${plain(key === "/" ? view : `${key} · ${view}`)} · Spinney`;
  // An editor in which nothing was typed would show an old value later.
  discard([...drafts.values()].filter((draft) => !isPending(draft)));
}

page.view = shell;
onNavigation();
followChanges();
setInterval(() => document.hidden || redraw(), TICK_MS);
addEventListener("hashchange", onNavigation);
addEventListener("keydown", onKey);
addEventListener("beforeunload", (event) => pendingDrafts().length > 0 && event.preventDefault());
