// The History view. It lists the edits of a key or directory, newest first.

import {
  apiPath, formatDuration, formatTime, h, isWithin, mayRead, mayWrite, parentOf, query, remember, setState,
  storeNow, subtreeKey,
} from "../../lib/index.js";
import { button, emptyState, heading, inlineText, whenLoaded } from "../../parts/index.js";
import { REPLACEMENT_CHARACTER, changeList } from "./changes.js";
import { openRevertDialog } from "./revert.js";

const EDITS_PER_PAGE = 15;

/**
 * Each click on "Older" pushes the newest index of the next page onto `pageStarts`, and "Newer" pops it.
 * The stack is empty on the first page.
 * @typedef {{pageStarts: number[]}} HistoryPaging
 */

/** @param {Route} route */
export function historyView({ key }) {
  /** @type {HistoryPaging} */
  const paging = remember(`history ${key}`, () => ({ pageStarts: [] }));

  const path = apiPath("history", subtreeKey(key), {
    edits: true,
    recursive: mayRead(subtreeKey(key), true),
    hidden: true,
    limit: EDITS_PER_PAGE,
    until: paging.pageStarts.at(-1),
  });
  const result = query(`edits ${key}`, path, { watchedKey: key });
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
      "The history contains only recent edits, and does not include keys with a TTL.");
  }

  const showNewer = () => setState(paging, { pageStarts: pageStarts.slice(0, -1) });
  const showOlder = () => setState(paging, { pageStarts: [...pageStarts, edits[edits.length - 1].previous] });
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
  const { index, author, authorKind, note, changes } = edit;
  const time = Date.parse(edit.time);

  const title = note ? h("h2", inlineText(note)) : h("h2.muted", "No note");
  const facts = h("p.facts",
    author && h("span", authorKind !== "user" && `${authorKind} `, h("b", inlineText(author))),
    h("time", { datetime: edit.time, title: `${formatDuration(storeNow() - time)} ago` }, formatTime(time)),
    h("span", `Index ${index}`),
  );
  return h("li", { key: index, "data-index": index },
    h("header", h("div.grow", title, facts), revertButton(key, edit)),
    changeList(`edit ${index}`, key, changes, { before: edit.previous, after: index }),
  );
}

/**
 * Renders the button that reverts an edit, if the user has the permissions for that.
 * @param {string} key
 * @param {Edit} edit
 */
function revertButton(key, edit) {
  const scope = revertScope(key, edit.changes);
  const isDir = edit.changes.some(({ node }) => node.dir || node.key !== scope);
  if (!mayRead(subtreeKey(scope), isDir) || !mayWrite(subtreeKey(scope), isDir)) return undefined;

  return button("Revert…", () => openRevertDialog(scope, edit), { iconName: "undo" });
}

/**
 * Chooses the key to revert. A revert restores everything below its key, so this is the deepest key that
 * contains all changes. It is never above the key whose history the user is viewing.
 * @param {string} viewedKey
 * @param {Change[]} changes
 */
function revertScope(viewedKey, changes) {
  const changedKeys = changes.map(({ node }) => (isWithin(node.key, viewedKey) ? node.key : viewedKey));

  let scope = changedKeys[0];
  while (scope !== viewedKey) {
    // If the history has replaced bytes in a name, the real key is unknown, so use a directory above it.
    const isRealKey = !scope.includes(REPLACEMENT_CHARACTER);
    if (isRealKey && changedKeys.every((changed) => isWithin(changed, scope))) break;
    scope = parentOf(scope);
  }
  return scope;
}
