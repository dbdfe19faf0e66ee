// The History view. It lists the edits of a key or directory, newest first.

import {
  apiPath, formatDuration, formatTime, h, mayRead, mayWrite, query, remember, saveVisit, savedVisit, setState,
  storeNow, subtreeKey,
} from "../../lib/index.js";
import {
  button, emptyState, heading, inlineText, keyLink, keyText, notice, paginate, whenLoaded,
} from "../../parts/index.js";
import { describeChange, describeOrigin } from "../review/change.js";
import { openReviewDialog } from "../review/dialog.js";

const EDITS_PER_PAGE = 15;

/** The number of changes that the server sends for each edit. */
const CHANGES_PER_PAGE = 10;

/**
 * Each click on "Older" pushes the newest index of the next page onto `pageStarts`, and "Newer" pops it.
 * The stack is empty on the first page.
 * @typedef {{pageStarts: number[]}} HistoryPaging
 */

/** @param {Route} route */
export function historyView({ key }) {
  /** @type {HistoryPaging} */
  const paging = remember(`history ${key}`, () => savedVisit() ?? { pageStarts: [] });

  const until = paging.pageStarts.at(-1);
  const path = apiPath("edits", key, { limit: EDITS_PER_PAGE, until, reveal: true });
  const result = query(`edits ${key}`, path, { watchedKey: key, isEditsOnly: true });
  return [heading("history", key), whenLoaded(result, (page) => timeline(key, page, paging))];
}

/**
 * @param {string} key
 * @param {{edits: Edit[], more?: boolean}} page
 * @param {HistoryPaging} paging
 */
function timeline(key, { edits, more: hasOlder }, paging) {
  const { pageStarts } = paging;
  const hasNewer = pageStarts.length > 0;
  if (edits.length === 0 && !hasNewer) {
    return emptyState("clock", "No edits to show",
      "The history contains only recent edits, and does not include keys that a process keeps alive.");
  }

  /** @param {number[]} starts */
  function turnTo(starts) {
    setState(paging, { pageStarts: starts });
    saveVisit(paging);
  }

  const showNewer = () => turnTo(pageStarts.slice(0, -1));
  const showOlder = () => turnTo([...pageStarts, edits[edits.length - 1].previous]);
  return [
    h("ol.timeline", edits.map((edit) => timelineEntry(key, edit))),
    h("div.pager",
      h("span.muted.grow", !hasOlder && "The history contains no older edits."),
      (hasNewer || hasOlder) && [
        button("Newer", showNewer, { isDisabled: !hasNewer }),
        button("Older", showOlder, { isDisabled: !hasOlder }),
      ],
    ),
  ];
}

/**
 * @param {string} key
 * @param {Edit} edit
 */
function timelineEntry(key, edit) {
  const { index, time, author, author_kind: authorKind, note } = edit;
  const datetime = new Date(time).toISOString();

  const title = note ? h("h2", inlineText(note)) : h("h2.muted", "No note");
  const facts = h("p.facts",
    author && h("span", authorKind !== "user" && `${authorKind} `, h("b", inlineText(author))),
    h("time", { datetime, title: `${formatDuration(storeNow() - time)} ago` }, formatTime(time)),
    h("span", `Index ${index}`),
  );
  return h("li", { key: index, "data-index": index },
    h("header", h("div.grow", title, facts), undoButton(edit), revertButton(key, edit)),
    changeList(key, edit),
  );
}

/**
 * Renders one page of the changes of an edit. The first page comes with the edit, and others are loaded when
 * the user turns to them.
 * @param {string} key
 * @param {Edit} edit
 */
function changeList(key, edit) {
  const { offset, buttons } = paginate(`edit ${edit.index}`, edit.total, CHANGES_PER_PAGE, "changes");

  /** @param {{edits: Edit[]}} page */
  function cards({ edits: [loaded] }) {
    if (loaded?.index !== edit.index) return h("p.muted", "The history no longer contains this edit.");

    return loaded.changes.map((change, i) => {
      return describeChange(`edit ${edit.index} ${i} ${change.key}`, change, edit.time);
    });
  }

  const path = apiPath("edits", key, { until: edit.index, limit: 1, offset, reveal: true });
  const result = offset === 0 ? { data: { edits: [edit] } } : query(`changes ${key} ${edit.index}`, path);
  return [h("div.changes", whenLoaded(result, cards)), buttons];
}

/**
 * Renders the button that takes back a whole edit, and changes no other keys.
 * @param {Edit} edit
 */
function undoButton({ index, undoable }) {
  if (!undoable) return undefined;

  /** @param {Conflict} conflict */
  const conflictNotice = ({ key, edit }) => notice("bad", [keyText(key), " has changed since this edit."], [
    edit && edit.index > index && [describeOrigin(edit), " "],
    "An undo would overwrite that change. To go back all the same, revert ", keyLink(key, "history"),
    " in its own history.",
  ]);

  /** @returns {import("../review/dialog.js").ReviewSubject} */
  const subject = () => ({
    intent: { undo: { edit: index } },
    title: `Undo edit ${index}`,
    submitLabel: "Undo",
    successMessage: `Edit ${index} was undone.`,
    defaultNote: `Undo edit ${index}`,
    whenBlocked: (review) => (review?.done
      ? notice("info", "There is nothing to undo.", "The keys are already as they were before this edit.")
      : review?.conflicts?.map(conflictNotice)),
  });
  return button("Undo…", () => openReviewDialog(subject), { iconName: "undo" });
}

/**
 * Renders the button that restores the viewed key as it was before an edit, which drops its later edits too.
 * The whole store is not offered, because that is hardly ever what a click means.
 * @param {string} key
 * @param {Edit} edit
 */
function revertButton(key, { index, previous, changes, partial }) {
  const isDir = changes.some((change) => change.key !== key || change.before?.dir || change.after?.dir);
  const path = isDir ? subtreeKey(key) : key;
  const mayRevert = mayRead(path, isDir) && (mayWrite(path, isDir) || (isDir && mayWrite(`${key}/`, true)));

  // Just before an expiry, the keys already had the TTL that has run out.
  if (key === "/" || !mayRevert || changes.some(({ expired }) => expired)) return undefined;

  const warning = notice("bad", "This undoes only part of the edit.", [
    "Its changes outside ", keyText(key), " stay. For a rename, this leaves both names or neither.",
  ]);
  const subject = () => ({
    intent: { revert: { key, index: previous, edit: index } },
    title: ["Revert ", keyText(key), ` to before edit ${index}`],
    submitLabel: "Revert",
    successMessage: ["Reverted ", keyText(key), "."],
    defaultNote: `Revert to before edit ${index}`,
    warnings: partial ? [warning] : [],
  });
  return button("Revert to before…", () => openReviewDialog(subject), { classes: "quiet" });
}
