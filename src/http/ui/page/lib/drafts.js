// Stores the user's unsaved edits, called drafts.
//
// Drafts are kept in memory only, and never in the browser's storage, because values can be secrets.

import { storeNow } from "./api.js";
import { bytesOf, fromHex, isHex, toBase64, toHex } from "./bytes.js";
import { redraw } from "./frame.js";
import { isWithin } from "./keys.js";

/**
 * An unsaved edit of one key.
 * @typedef {object} Draft
 * @property {string} key
 * @property {"set" | "mkdir" | "remove"} kind The operation that saving performs.
 * @property {KeyNode} [base] The node as it was when the user began to edit. A new key has no base.
 * @property {number} index The store's index when `base` was read.
 * @property {string} text The content of the editor.
 * @property {"text" | "crlf" | "mixed" | "hex"} format How `text` encodes the value. See `toEditorText`.
 * @property {string} [mixedOriginal] The value before the edit, if its format was "mixed".
 * @property {string} [ttl] The TTL in seconds, as typed. If it is missing, the key keeps its deadline.
 * @property {number} [firstTtl] The seconds that the key had left when the user began to edit.
 * @property {string} [expiresWith] The directory whose TTL was to end the key when the user began to edit.
 * @property {boolean} [isSecret] Whether the value is a secret. While that is unknown, it is masked too.
 * @property {Draft[]} [replaced] For the deletion of a directory, the earlier drafts of the keys in it.
 * @property {boolean} [isTouched] Whether the user has changed anything in the editor.
 */

/** Matches a positive number of up to ten digits, or a blank field, which means "no TTL". */
const VALID_TTL = /^\s*([1-9]\d{0,9})?\s*$/;

/** Matches a CR or an LF that is not part of a CR LF pair. */
const LONE_CR_OR_LF = /\r(?!\n)|(?<!\r)\n/;

/**
 * All drafts, by key.
 * @type {Map<string, Draft>}
 */
export const drafts = new Map();

/** The note for the drafts. It is kept while their review is closed. */
export const draftsNote = { text: "" };

/**
 * Starts a draft of an existing key. The deletion of a directory replaces the drafts in it.
 * @param {string} key
 * @param {"set" | "remove"} kind
 * @param {Listing} listing The key as the user sees it now.
 */
export function addDraft(key, kind, { node: base, index, expires_with: expiringDir }) {
  const replaced = base.dir ? pendingDrafts().filter((draft) => isWithin(draft.key, key)) : [];
  for (const draft of replaced) drafts.delete(draft.key);

  drafts.set(key, {
    key,
    kind,
    base,
    index,
    replaced,
    firstTtl: base.expires && Math.max(1, secondsUntil(base.expires)),
    expiresWith: expiringDir?.key,
    isSecret: Boolean(base.secret),
    ...toEditorText(base),
  });
  redraw();
}

/**
 * Starts the draft of a key that does not exist.
 * @param {string} key
 * @param {"set" | "mkdir"} kind
 * @param {PlannedKey} [planned] It is missing if the server could not be asked.
 */
export function addNewDraft(key, kind, planned) {
  const isSecret = planned && Boolean(planned.secret);
  const expiresWith = planned?.expires_with?.key;
  drafts.set(key, { key, kind, index: 0, expiresWith, isSecret, ...toEditorText({}) });
  redraw();
}

/**
 * Discards a draft because the user has changed their mind, and brings back the drafts that it has replaced.
 * @param {Draft} draft
 */
export function withdrawDraft(draft) {
  for (const earlier of draft.replaced ?? []) {
    if (!drafts.has(earlier.key)) drafts.set(earlier.key, earlier);
  }
  discardDrafts([draft]);
}

/**
 * Returns the draft that deletes a directory above `key`, if there is one.
 * @param {string} key
 */
export function deletionAbove(key) {
  return pendingDrafts().find(({ kind, key: dir }) => kind === "remove" && dir !== key && isWithin(key, dir));
}

/** @param {Draft[]} discarded */
export function discardDrafts(discarded) {
  for (const { key } of discarded) drafts.delete(key);
  if (pendingDrafts().length === 0) draftsNote.text = "";
  redraw();
}

/** Closes the editors in which nothing was typed. */
export function discardUntouchedDrafts() {
  discardDrafts([...drafts.values()].filter((draft) => !isPending(draft)));
}

/**
 * Updates drafts that were saved and then reverted automatically. Their keys contain the old values again,
 * but with new indexes, so the next save would otherwise report a conflict with the user's own edit.
 * @param {Draft[]} saved
 * @param {WriteResult} restored
 */
export function rebaseDrafts(saved, restored) {
  const indexes = new Map(restored.changes.map(({ node }) => [node.key, node.modifiedIndex]));
  for (const { key } of saved) {
    const draft = drafts.get(key);
    if (!draft?.base) continue;

    draft.base = { ...draft.base, modified: indexes.get(key) ?? draft.base.modified };
    draft.index = restored.index;
  }
}

/**
 * Chooses the format in which a value can be edited without corrupting it.
 *
 * A textarea turns every line ending into LF. If all lines end with CR LF, the format "crlf" restores the
 * CRs when the draft is saved. Other values with a CR are "mixed": the draft contains their exact text, and
 * the editor restores the endings after each keystroke. Values that are not UTF-8 are edited as hex.
 * @param {Content} content
 * @returns {Pick<Draft, "text" | "format" | "mixedOriginal">}
 */
function toEditorText(content) {
  const { value = "", base64 } = content;
  if (base64 === undefined) {
    if (!value.includes("\r")) return { text: value, format: "text" };
    if (!LONE_CR_OR_LF.test(value)) return { text: value.replaceAll("\r", ""), format: "crlf" };
    return { text: value, format: "mixed", mixedOriginal: value };
  }
  return { text: toHex(bytesOf(content)), format: "hex" };
}

/**
 * Returns the value that saving the draft would write, or `undefined` if the editor contains invalid hex.
 * @param {Draft} draft
 * @returns {Content | undefined}
 */
export function contentToWrite({ text, format }) {
  if (format === "text" || format === "mixed") return { value: text };
  if (format === "crlf") return { value: text.replaceAll("\n", "\r\n") };
  return isHex(text) ? { base64: toBase64(fromHex(text)) } : undefined;
}

/**
 * Returns the TTL in seconds that saving the draft would write, or `undefined` if the key will not expire.
 *
 * Unless the user has typed a TTL, a key keeps its deadline. If it has lost that deadline, for example by
 * expiring, it gets the time that it had left when the user began to edit.
 * @param {Draft} draft
 * @param {KeyNode} [stored] The key as it is now.
 */
export function ttlToWrite({ ttl, base, firstTtl }, stored) {
  if (ttl !== undefined) return ttl.trim() === "" ? undefined : Number(ttl);
  if (!base?.expires) return undefined;
  return stored?.expires ? Math.max(1, secondsUntil(stored.expires)) : firstTtl;
}

/** @param {number} time */
export function secondsUntil(time) {
  return Math.round((time - storeNow()) / 1000);
}

/**
 * Returns a message that tells the user what to correct, or `undefined` if the draft is valid.
 * @param {Draft} draft
 */
export function validationError(draft) {
  if (!VALID_TTL.test(draft.ttl ?? "")) {
    return "The TTL must be a whole number of seconds, from 1 to 9999999999.";
  }
  if (draft.kind === "set" && draft.format === "hex" && !isHex(draft.text)) {
    return "Enter two hex digits for each byte, as in 0a ff.";
  }
  return undefined;
}

/**
 * Whether a draft needs to be saved. It does not if the user has only opened the editor of an existing key.
 * @param {Draft} [draft]
 */
export function isPending(draft) {
  if (!draft) return false;
  return draft.isTouched || draft.kind !== "set" || !draft.base;
}

/** Returns the drafts that need to be saved, sorted by key. */
export function pendingDrafts() {
  return [...drafts.values()].filter(isPending).sort((left, right) => (left.key < right.key ? -1 : 1));
}
