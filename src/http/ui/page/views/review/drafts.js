// The review of the user's unsaved edits (drafts). If another client has changed one of their keys since the
// user began to edit it, the dialog shows both versions of that key, and the user chooses one.

import {
  cached, contentToWrite, deletionAbove, discardDrafts, drafts, draftsNote, formatCount, h, pendingDrafts,
  rebaseDrafts, storeNow, ttlToWrite, validationError, viewUrl, withdrawDraft,
} from "../../lib/index.js";
import { syntaxWarning } from "../../lib/syntax/index.js";
import { changeCard } from "../../parts/difference.js";
import { badge, button, closeDialog, inlineText, keyText, notice } from "../../parts/index.js";
import { changeContent, describeOrigin, lifetimeBadge } from "./change.js";

/**
 * The drafts of the last save whose response was lost. A draft whose conflict is resolved is a new object.
 * @type {WeakSet<Draft>}
 */
let unconfirmedDrafts = new WeakSet();

/**
 * Describes the write that saves all drafts.
 * @param {() => void} recheck
 * @returns {import("./dialog.js").ReviewSubject}
 */
export function draftsSubject(recheck) {
  // Copy the drafts, because the user can close the dialog and keep typing during a slow save.
  const originals = pendingDrafts();
  const reviewed = originals.map((draft) => ({ ...draft }));
  const isValid = !reviewed.some(validationError);

  return {
    intent: isValid ? { drafts: reviewed.map(toRequest) } : undefined,
    title: `Review ${formatCount(reviewed.length, "edit")}`,
    submitLabel: "Save",
    successMessage: `Saved ${formatCount(reviewed.length, "edit")}.`,
    note: draftsNote,
    warnings: [...reviewed.map(syntaxNotice), ...reviewed.map(rewriteNotice)].filter(Boolean),
    actionsFor: (key) => button("Discard", () => discard(key, recheck)),
    whenBlocked: (review) => blockedDrafts(reviewed, review, recheck),
    onUnconfirmed: () => (unconfirmedDrafts = new WeakSet(originals)),
    // A save is atomic, so it was not written if one of its keys is unchanged.
    mayConflictWithItself({ conflicts = [] }) {
      const sent = originals.filter((draft) => unconfirmedDrafts.has(draft));
      return sent.length > 0 && sent.every((draft) => conflicts.some(({ key }) => key === draft.key));
    },
    onWritten() {
      unconfirmedDrafts = new WeakSet();
      discardDrafts(reviewed.filter((copy) => JSON.stringify(copy) === JSON.stringify(drafts.get(copy.key))));
    },
    // The drafts are kept, so that the user can correct them.
    onTakenBack: (restored) => rebaseDrafts(reviewed, restored),
  };
}

/** @param {Draft} draft */
function toRequest(draft) {
  const { key, kind, base, index, ttl, expiresWith, isSecret } = draft;

  // Heartbeats change the index of a key with a TTL or a lease, so the server has to compare its value.
  const isValueKnown = base?.value !== undefined || base?.base64 !== undefined;
  const comparesValue = base && isValueKnown && (base.expires || base.leased);
  const content = comparesValue ? { value: base.value, base64: base.base64 } : undefined;

  return {
    key,
    kind,
    content: kind === "set" ? contentToWrite(draft) : undefined,
    // An empty field becomes 0, which makes the key permanent.
    ttl: ttl === undefined ? undefined : Number(ttl),
    seen: base && { index, modified: base.modified, content },
    expires_with: expiresWith,
    // A stored secret stays one when it is overwritten, but not after it was deleted.
    secret: isSecret && !base?.secret ? true : undefined,
  };
}

/** @param {Draft} draft */
function rewriteNotice({ key, kind }) {
  const deletion = kind !== "remove" && deletionAbove(key);
  if (!deletion) return undefined;
  return notice("warn", [keyText(key), " is written after ", keyText(deletion.key), " is deleted."],
    "So the directory will exist again. To prevent that, discard the edit of this key.");
}

/** @param {Draft} draft */
function syntaxNotice(draft) {
  if (draft.kind !== "set") return undefined;

  const message = syntaxWarning(draft.key, draft.base?.value, contentToWrite(draft)?.value);
  if (!message) return undefined;
  return notice("warn", ["Programs may be unable to read ", keyText(draft.key), "."], inlineText(message));
}

/**
 * @param {string} key
 * @param {() => void} recheck
 */
function discard(key, recheck) {
  const draft = drafts.get(key);
  if (draft) withdrawDraft(draft);
  if (pendingDrafts().length === 0) {
    closeDialog();
  } else {
    recheck();
  }
}

/**
 * Lists the drafts while they cannot be saved, so that the user can resolve or discard the offending ones.
 * @param {Draft[]} reviewed
 * @param {Review | undefined} review
 * @param {() => void} recheck
 */
function blockedDrafts(reviewed, review, recheck) {
  const conflicts = review?.conflicts ?? [];
  const changed = formatCount(conflicts.length, "key has", "keys have");
  return [
    conflicts.length > 0 &&
      notice("warn", `${changed} changed since you started editing.`, "Choose which version to keep."),
    reviewed.some(validationError) &&
      notice("bad", "One of your edits is invalid.", "Choose Cancel, and correct the key marked below."),
    reviewed.map((draft) => {
      const conflict = conflicts.find(({ key }) => key === draft.key);
      if (review && conflict) return conflictCard(draft, conflict, review.index, recheck);

      const error = validationError(draft);
      const discardButton = button("Discard", () => discard(draft.key, recheck));
      const content = error ? h("p.mistake", error) : draftDifference(draft);
      return changeCard(draft.key, draft.base, versionAfterSave(draft), discardButton, content);
    }),
  ];
}

/**
 * Renders another client's change beside the user's draft, with a button to keep each of them.
 * @param {Draft} draft
 * @param {Conflict} conflict
 * @param {number} index The store's index at which the conflict was found.
 * @param {() => void} recheck
 */
function conflictCard(draft, { node: stored, edit }, index, recheck) {
  const { key, base, kind } = draft;

  function keepMine() {
    if (kind === "remove" && !stored) {
      // The edits that this deletion has replaced must not return.
      drafts.set(key, { ...draft, replaced: [] });
      discard(key, recheck);
      return;
    }

    // Base the draft on the stored version, so that saving overwrites that version.
    const isSecret = stored?.secret || draft.isSecret;
    drafts.set(key, { ...draft, base: stored, index, isSecret, ttl: ttlAfterConflict(draft, stored) });
    recheck();
  }

  // A value cannot overwrite a directory, and a new directory cannot overwrite anything.
  const fitsStored = !stored || kind === "remove" || (kind === "set" && !stored.dir);
  const canKeepMine = fitsStored && !stored?.unreadable;

  let theirChange;
  if (stored?.unreadable) {
    theirChange = h("p", "The key exists, but you do not have permission to read it.");
  } else if (stored?.dir) {
    const historyLink = h("a", { href: viewUrl("history", key) }, "Its history");
    theirChange = h("p", "This is a directory. ", historyLink, " shows what has changed.");
  } else {
    theirChange = changeContent(`theirs ${key}`, { key, before: base, after: stored });
  }

  const theirTitle = stored ? "Changed by someone else" : "No longer exists";
  return changeCard(key, base, versionAfterSave(draft), badge("warn", "conflict"),
    h("div.conflict",
      h("section",
        h("header", h("h3", theirTitle), button("Keep theirs", () => discard(key, recheck))),
        edit && edit.index > draft.index && h("p.muted", describeOrigin(edit)),
        stored && !stored.unreadable && lifetimeLine(lifetimeBadge(base, stored, storeNow())),
        theirChange,
      ),
      h("section",
        h("header", h("h3", "Your edit"), canKeepMine && button("Keep mine", keepMine)),
        kind === "set" && lifetimeLine(ownLifetimeBadge(draft, stored)),
        draftDifference(draft, stored?.secret),
      ),
    ),
  );
}

/**
 * Returns the `ttl` with which a draft keeps the lifetime that its editor shows, although it replaces
 * `stored`. Without a `ttl`, it would take over the lifetime of `stored`.
 * @param {Draft} draft
 * @param {KeyNode} [stored]
 */
function ttlAfterConflict(draft, stored) {
  const { base, kind, ttl } = draft;
  const isSameKind = Boolean(base?.expires) === Boolean(stored?.expires) && base?.lease === stored?.lease;
  if (kind !== "set" || ttl !== undefined || isSameKind) return ttl;
  return String(ttlToWrite(draft, stored) ?? "");
}

/**
 * Says how long the key would live if the user kept the draft.
 * @param {Draft} draft
 * @param {KeyNode} [stored]
 */
function ownLifetimeBadge(draft, stored) {
  const seconds = ttlToWrite(draft, stored);
  const expires = seconds && storeNow() + seconds * 1000;
  const lease = ttlAfterConflict(draft, stored) === undefined ? stored?.lease : undefined;

  // A key that has lost its lease must not become permanent unnoticed.
  const before = stored ?? (draft.base?.lease ? draft.base : undefined);
  return lifetimeBadge(before, { key: draft.key, expires, lease }, storeNow());
}

/** @param {Child} lifetime */
function lifetimeLine(lifetime) {
  return lifetime && h("p", lifetime);
}

/**
 * Returns what the draft's key would contain after saving, or `undefined` if it would be deleted.
 * @param {Draft} draft
 */
function versionAfterSave(draft) {
  if (draft.kind === "remove") return undefined;
  if (draft.kind === "mkdir") return { dir: true };
  return cached(`new ${draft.key}`, [draft.text, draft.format], () => contentToWrite(draft)) ?? {};
}

/**
 * @param {Draft} draft
 * @param {boolean} [replacesSecret]
 */
function draftDifference(draft, replacesSecret) {
  const { key, kind, base, isSecret = true } = draft;

  // A secret can be deleted without being revealed, so the page may never have loaded its value.
  if (kind === "remove" && base?.secret) return h("p.muted", "The secret value is not shown.");

  const version = versionAfterSave(draft);
  const after = version && { ...version, key, secret: isSecret || replacesSecret };
  return changeContent(`mine ${key}`, { key, before: base, after });
}
