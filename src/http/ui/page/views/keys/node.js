// The Keys view. It shows the selected key as a directory, a queue or a value, or in the editor.

import {
  ERROR_CODE, addDraft, addNewDraft, apiPath, deletionAbove, drafts, formatCount, h, isWithin, mayCreateIn,
  mayRead, mayWrite, pendingDrafts, query, subtreeKey, viewUrl, withdrawDraft,
} from "../../lib/index.js";
import {
  button, copyButton, emptyState, heading, keyLink, maskedSecret, notice, section, valueCard, whenLoaded,
} from "../../parts/index.js";
import { deferred, deferredAction, preloadDeferred, renderDeferred } from "../loader.js";
import { directoryActions, directoryTable, newKeyButton } from "./directory.js";
import { nodeFacts } from "./facts.js";
import { listingQuery, unsavedChildren } from "./listing.js";

const UNSAVED_DIR = "This directory will be created when you save.";

/** @param {Route} route */
export function keysView({ key }) {
  const { result, options, setOptions } = listingQuery("table", key);
  const draft = drafts.get(key);
  if (result.data || result.error) preloadDeferred();

  if (draft?.kind === "set") {
    const editor = renderDeferred((views) => views.editor(draft, result));
    return [keyHeading(key), result.data && nodeFacts(result.data), deletionNotice(key), editor];
  }
  if (result.error?.code === ERROR_CODE.keyNotFound) {
    const isUnsavedDir = draft?.kind === "mkdir" || unsavedChildren(key).length > 0;
    if (!isUnsavedDir) return [keyHeading(key), draft ? draftNotice(draft) : missingKey(key)];

    const listing = { index: 0, node: { key, dir: true }, total: 0, offset: 0 };
    const unsavedNotice = draft ? draftNotice(draft) : notice("warn", UNSAVED_DIR);
    return [keyHeading(key, newKeyButton(key)), unsavedNotice, directoryTable(listing, options, setOptions)];
  }

  const isMasked = result.data !== undefined && needsMask(result.data.node, options.reveal);
  const toggleReveal = () => setOptions({ reveal: !options.reveal });
  const actions = result.data && !draft && nodeActions(key, result.data, isMasked, toggleReveal);

  /** @param {Listing} listing */
  function content(listing) {
    if (listing.node.queue) {
      const hint = "The queue writes these keys. To change a task, use the buttons above.";
      const stored = section("Stored keys", hint, directoryTable(listing, options, setOptions));
      return [renderDeferred((views) => views.queueContent(key)), stored];
    }
    if (listing.node.dir) return directoryTable(listing, options, setOptions);
    if (!isMasked) return valueCard(listing.node, deferred.views?.colouredText);

    const hint = "This value is a secret. Choose Reveal to read or edit it.";
    return h("div.card", h("p.row", maskedSecret(), h("span.muted", hint)));
  }

  return [
    keyHeading(key, actions),
    whenLoaded(result, (listing) => [
      nodeFacts(listing),
      draft ? draftNotice(draft) : deletionNotice(key),
      content(listing),
    ]),
  ];
}

/**
 * @param {string} key
 * @param {Child} [actions]
 */
function keyHeading(key, actions) {
  return heading("keys", key, actions, key !== "/" && copyButton("the key", () => key));
}

/**
 * Whether a node is a secret that must be masked. The server sends a secret's value only on request, so the
 * mask stays after a click on Reveal until the value has arrived.
 * @param {KeyNode} node
 * @param {boolean} [isRevealRequested]
 */
function needsMask(node, isRevealRequested) {
  if (!node.secret) return false;

  const isValueLoaded = node.value !== undefined || node.base64 !== undefined;
  return !isRevealRequested || !isValueLoaded;
}

/**
 * Renders the buttons for the actions that the user may perform on a key.
 * @param {string} key
 * @param {Listing} listing
 * @param {boolean} isMasked
 * @param {() => void} toggleReveal
 */
function nodeActions(key, listing, isMasked, toggleReveal) {
  const { dir, secret, leased } = listing.node;

  const actions = [];
  if (dir) {
    actions.push(...directoryActions(listing.node));
  } else if (!isMasked && mayWrite(key)) {
    const startEditing = () => addDraft(key, "set", listing);
    actions.push(button("Edit", startEditing, { classes: "primary.edit", iconName: "edit" }));
  }
  if (secret) {
    actions.push(button(isMasked ? "Reveal" : "Hide", toggleReveal));
  }

  // A leased key belongs to the process that renews it, which would not know about the new name.
  const canCopy = key !== "/" && !leased && mayRead(dir ? subtreeKey(key) : key, dir) && mayCreateIn("/");
  if (canCopy) {
    actions.push(button("Copy to…", deferredAction((views) => views.openTargetDialog("Copy", key, dir))));
  }
  if (canCopy && mayWrite(key, dir)) {
    actions.push(button("Rename…", deferredAction((views) => views.openTargetDialog("Rename", key, dir))));
  }
  if (key !== "/" && mayWrite(key, dir)) {
    actions.push(button("Delete", () => addDraft(key, "remove", listing), { iconName: "remove" }));
  }
  return actions;
}

/**
 * Explains an unsaved deletion or an unsaved new directory, neither of which has an editor.
 * @param {Draft} draft
 */
function draftNotice(draft) {
  let title;
  if (draft.kind === "mkdir") {
    title = UNSAVED_DIR;
  } else if (draft.base?.dir) {
    title = "This directory and everything in it will be deleted when you save.";
  } else {
    title = "This key will be deleted when you save.";
  }

  const replaced = draft.replaced?.length ?? 0;
  const isWritten = (/** @type {Draft} */ { key, kind }) => kind !== "remove" && isWithin(key, draft.key);
  const later = draft.kind === "remove" ? pendingDrafts().filter(isWritten).length : 0;
  const text = [
    replaced > 0 && `This replaces ${formatCount(replaced, "unsaved edit")} in it.`,
    later > 0 && `It will then be created again, with the ${formatCount(later, "key")} edited since.`,
  ];
  return notice("warn", title, text.filter(Boolean).join(" "), button("Discard", () => withdrawDraft(draft)));
}

/**
 * Says what an unsaved deletion of a directory above means for `key`.
 * @param {string} key
 */
function deletionNotice(key) {
  const deletion = deletionAbove(key);
  return deletion && notice("warn", [keyLink(deletion.key), " will be deleted when you save."],
    "Only the keys that you edit from now on will be written again.");
}

/** @param {string} key */
function missingKey(key) {
  const lastEdit = query(`last edit ${key}`, apiPath("edits", key, { limit: 1 }), { watchedKey: key });
  const plannedPath = apiPath("nodes", key, { planned: true });
  const planned = query(plannedPath, plannedPath, { watchedKey: key });
  const canCreate = mayWrite(key) && Boolean(planned.data ?? planned.error);

  const historyLink = h("a", { href: viewUrl("history", key) }, "its history");
  return emptyState("file", "This key does not exist",
    lastEdit.data?.edits.length > 0 && ["You may be able to restore it from ", historyLink, "."],
    canCreate && button("Create key", () => addNewDraft(key, "set", planned.data), { iconName: "add" }),
  );
}
