// Edits that are not saved yet, and the transaction that saves them. They are in memory only, because values
// can be secrets.

import { now } from "./api.js";
import { bytesOf, fromHex, isHex, toBase64, toHex } from "./bytes.js";
import { redraw } from "./frame.js";

/**
 * `base` is the node that the user saw at the store's `index`; without it, the key must not exist. `text` is
 * that of the editor, which cannot hold a carriage return, and `format` its meaning. `ttl` is as typed, in
 * seconds; without it, the deadline of `base` stays.
 * @typedef {{key: string, kind: "set" | "mkdir" | "remove", base?: KeyNode, index: number, text: string,
 *   format: "text" | "crlf" | "hex", ttl?: string, isTouched?: boolean}} Draft
 */

/** @type {Map<string, Draft>} */
export const drafts = new Map();

/** @param {string} key @param {Draft["kind"]} kind @param {Listing} [seen] */
export function addDraft(key, kind, seen) {
  drafts.set(key, { key, kind, base: seen?.node, index: seen?.index ?? 0, ...editable(seen?.node ?? {}) });
  redraw();
}

/** @param {Draft[]} list */
export function discard(list) {
  list.forEach((draft) => drafts.delete(draft.key));
  redraw();
}

/**
 * Updates the drafts of a save that was taken back. Their keys have the old values again, but new indexes, so
 * the next save would otherwise report a conflict with the user's own edit.
 * @param {Draft[]} saved @param {Written} restored
 */
export function rebase(saved, restored) {
  const indexes = new Map(restored.changes.map(({ node }) => [node.key, node.modifiedIndex]));
  for (const { key } of saved) {
    const draft = drafts.get(key);
    if (!draft?.base) continue;
    draft.base = { ...draft.base, modified: indexes.get(key) ?? draft.base.modified };
    draft.index = restored.index;
  }
}

/** Chooses a form that an editor keeps. @param {Content} content @returns {Pick<Draft, "text" | "format">} */
function editable(content) {
  const { value = "", base64 } = content;
  if (base64 === undefined && !value.includes("\r")) return { text: value, format: "text" };
  const isCrLf = base64 === undefined && !/\r(?!\n)|(?<!\r)\n/.test(value);
  if (isCrLf) return { text: value.replaceAll("\r", ""), format: "crlf" };
  return { text: toHex(bytesOf(content)), format: "hex" };
}

/** Returns the new value, unless the hex is invalid. @param {Draft} draft @returns {Content | undefined} */
export function newContent({ text, format }) {
  if (format !== "hex") return { value: format === "crlf" ? text.replaceAll("\n", "\r\n") : text };
  return isHex(text) ? { base64: toBase64(fromHex(text)) } : undefined;
}

/** Returns the TTL to write, in seconds. @param {Draft} draft */
export function newTtl({ ttl, base }) {
  if (ttl !== undefined) return ttl.trim() === "" ? undefined : Number(ttl);
  return base?.expires && Math.max(1, Math.round((base.expires - now()) / 1000));
}

/** Returns what the user has to correct before the draft can be saved. @param {Draft} draft */
export function mistakeIn(draft) {
  if (!/^\s*([1-9]\d{0,9})?\s*$/.test(draft.ttl ?? "")) return "Type the TTL in whole seconds, from 1.";
  const isBadHex = draft.kind === "set" && draft.format === "hex" && !isHex(draft.text);
  return isBadHex ? "Hex needs two digits for each byte, as in 0a ff." : undefined;
}

/** Whether a draft changes something. An editor that is merely open does not. @param {Draft} [draft] */
export const isPending = (draft) => draft && (draft.isTouched || draft.kind !== "set" || !draft.base);

export const pendingDrafts = () =>
  [...drafts.values()].filter(isPending).sort((a, b) => (a.key < b.key ? -1 : 1));

/** Returns the transaction that writes `list` if none of its keys has changed. @param {Draft[]} list */
export function transactionOf(list) {
  // Deletions come first and from the bottom up, so that none takes away the key of another operation.
  const removals = list.filter((draft) => draft.kind === "remove").reverse();
  const writes = list.filter((draft) => draft.kind !== "remove");
  return { checks: list.map(checkOf), operations: [...removals, ...writes].map(operationOf) };
}

/** @param {Draft} draft */
function checkOf({ key, base, index }) {
  if (!base) return { key, absent: true };
  return base.dir ? { key, unchanged_since: index } : { key, index: base.modified };
}

/** @param {Draft} draft */
function operationOf(draft) {
  if (draft.kind === "remove") return { remove: draft.key, recursive: draft.base?.dir };
  return { [draft.kind]: draft.key, ...(draft.kind === "set" && newContent(draft)), ttl: newTtl(draft) };
}
