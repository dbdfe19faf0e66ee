// Reviews and saves the user's unsaved edits (drafts).
//
// The review dialog first sends the drafts as a dry run, in which the server checks them without writing.
// The Save button is enabled only after that has passed. If another client has changed one of the keys since
// the user began to edit it, the dialog shows both versions of that key, and the user chooses one.

import {
  ERROR_CODE, apiPath, asApiError, cached, callApi, connection, contentToWrite, discardDrafts, drafts,
  formatCount, formatDuration, h, pendingDrafts, rebaseDrafts, setState, transactionOf, ttlToWrite,
  validationError, viewUrl,
} from "../lib/index.js";
import { changeCard, difference } from "../parts/difference.js";
import {
  badge, button, closeDialog, field, inlineText, notice, openDialog, reportSuccess,
} from "../parts/index.js";
import { EditRefusedError, writeAndVerify } from "./verdict.js";

/**
 * The current state of a key that another client has changed. `node` is missing if the key was deleted.
 * @typedef {{index: number, node?: KeyNode}} StoredKey
 */

/**
 * The result of a dry run. All fields are missing until the server has answered.
 * @typedef {{hasPassed?: boolean, error?: ApiError, conflicts?: Map<string, StoredKey>}} DryRunResult
 */

/** With `keys=stored`, the server accepts keys as it has sent them, even if they are not valid UTF-8. */
const TRANSACTION_PATH = apiPath("txn", "", { keys: "stored" });

/** Interval between dry runs while they fail with a transient error. */
const RETRY_MS = 5000;

/** A character takes at most four bytes, so a note of this length fits the server's limit of 1,024 bytes. */
const NOTE_CHARACTERS_MAX = 256;

/** Renders the bar at the bottom of the page that counts the unsaved edits, if there are any. */
export function unsavedBar() {
  const count = pendingDrafts().length;
  if (count === 0) return undefined;

  return h("aside.unsaved", { "aria-label": "Unsaved edits" },
    h("span.dot.warn"),
    h("strong.grow", formatCount(count, "unsaved edit")),
    button("Review", openReview, { classes: "primary" }),
  );
}

/** Opens the dialog in which the user reviews and saves all unsaved edits. */
export function openReview() {
  /** @type {{result: DryRunResult, checkedAt: number, wasRefused: boolean}} */
  const state = { result: {}, checkedAt: 0, wasRefused: false };

  /** Checks the current drafts in a dry run, or closes the dialog if none is left. */
  async function check() {
    const pending = pendingDrafts();
    if (pending.length === 0) {
      closeDialog();
      return;
    }

    // Each dry run fills its own object, so that a late response cannot approve newer drafts.
    const result = {};
    setState(state, { result, checkedAt: performance.now(), wasRefused: false });
    if (!pending.some(validationError)) setState(result, await dryRun(pending));
  }

  /** @param {Record<string, string>} fields */
  async function submit({ note }) {
    // Copy the drafts, because the user can close the dialog and keep typing during a slow save.
    const saved = pendingDrafts().map((draft) => ({ ...draft }));
    const transaction = { ...transactionOf(saved), note: note || undefined };

    let verdict;
    try {
      verdict = await writeAndVerify(TRANSACTION_PATH, "POST", transaction);
    } catch (error) {
      if (asApiError(error).code === ERROR_CODE.compareFailed) {
        // A key has changed since the dry run. Keep the dialog open, and show the conflict.
        await check();
        return false;
      }
      if (error instanceof EditRefusedError) {
        // Keep the drafts, so that the user can correct them.
        state.wasRefused = true;
        if (error.restored) rebaseDrafts(saved, error.restored);
      }
      throw error;
    }

    const unchanged = saved.filter((copy) => JSON.stringify(copy) === JSON.stringify(drafts.get(copy.key)));
    discardDrafts(unchanged);
    reportSuccess(`Saved ${formatCount(saved.length, "edit")}.`, verdict && ` ${verdict}`);
    return true;
  }

  openDialog(() => {
    const pending = pendingDrafts();
    const { result } = state;

    // The dialog is redrawn every second, so the retry needs no timer of its own.
    if (result.error?.isTransient && performance.now() > state.checkedAt + RETRY_MS) check();

    return {
      title: `Review ${formatCount(pending.length, "edit")}`,
      body: [
        // After the replicas have refused the edits, it would be misleading to call them ready to save.
        !state.wasRefused && dryRunNotice(pending, result, check),
        pending.map((draft) => {
          const stored = result.conflicts?.get(draft.key);
          return stored ? conflictCard(draft, stored, check) : draftCard(draft, check);
        }),
      ],
      footer: noteField(),
      submitLabel: "Save",
      isBlocked: !result.hasPassed,
      isWide: true,
      submit,
    };
  });
  check();
}

/** Renders the input for the note that the history shows with an edit. */
export function noteField() {
  return field("Note", {
    name: "note",
    maxlength: NOTE_CHARACTERS_MAX,
    placeholder: "Optional reason, shown in the history",
    autofocus: true,
  });
}

/**
 * @param {Draft[]} pending
 * @returns {Promise<DryRunResult>}
 */
async function dryRun(pending) {
  const error = await dryRunError(transactionOf(pending));
  if (!error) return { hasPassed: true };
  if (error.code !== ERROR_CODE.compareFailed) return { error };
  return { error, conflicts: await findConflicts(pending) };
}

/**
 * Returns the error with which a transaction would fail, or `undefined` if it would succeed.
 * @param {object} transaction
 */
async function dryRunError(transaction) {
  try {
    await callApi(TRANSACTION_PATH, "POST", { ...transaction, dry_run: true });
    return undefined;
  } catch (error) {
    return asApiError(error);
  }
}

/**
 * Finds the drafts whose keys another client has changed, and returns the current state of those keys.
 * @param {Draft[]} pending
 */
async function findConflicts(pending) {
  /** @type {Map<string, StoredKey>} */
  const conflicts = new Map();

  // The server reports only the first check that fails, so test the check of each draft separately.
  for (const draft of pending) {
    const { checks } = transactionOf([draft]);
    const checkError = await dryRunError({ checks, operations: [] });
    if (checkError?.code !== ERROR_CODE.compareFailed) continue;

    try {
      conflicts.set(draft.key, await callApi(apiPath("nodes", draft.key, { limit: 1, reveal: true })));
    } catch (error) {
      // After any other error, the conflict cannot be shown, but the failed dry run still prevents saving.
      if (asApiError(error).code === ERROR_CODE.keyNotFound) conflicts.set(draft.key, { index: 0 });
    }
  }
  return conflicts;
}

/**
 * Tells the user whether the edits can be saved, and if not, what to do.
 * @param {Draft[]} pending
 * @param {DryRunResult} result
 * @param {() => void} recheck
 */
function dryRunNotice(pending, { hasPassed, error, conflicts }, recheck) {
  if (hasPassed) {
    return notice("good", "Ready to save.",
      "The server has checked your edits. They will be saved together, or not at all.");
  }
  if (conflicts?.size) {
    const title = `${formatCount(conflicts.size, "key has", "keys have")} changed since you started editing.`;
    return notice("warn", title, "Nothing was saved. Choose which version to keep.");
  }
  if (pending.some(validationError)) {
    return notice("bad", "One of your edits is invalid.", "Choose Cancel, and correct the key marked below.");
  }
  if (error) {
    const title = error.isTransient ? "The edits cannot be checked now." : "The server refused the edits.";
    return notice("bad", title, inlineText(error.message), button("Check again", recheck));
  }

  const title = connection.hasLeader ? "Checking the edits…" : "Waiting for the cluster to elect a leader…";
  return notice("info", title, "Nothing has been saved yet.");
}

/**
 * Renders a draft that has no conflict.
 * @param {Draft} draft
 * @param {() => void} recheck
 */
function draftCard(draft, recheck) {
  const after = versionAfterSave(draft);
  const error = validationError(draft);

  const headerEnd = [
    after && !error && ttlBadge(draft),
    button("Discard", () => discardAndRecheck(draft, recheck)),
  ];
  const content = error ? h("p.mistake", error) : draftDifference(draft, draft.base?.secret);
  return changeCard(draft.key, draft.base, after, headerEnd, content);
}

/**
 * Renders another client's change beside the user's draft, with a button to keep each of them.
 * @param {Draft} draft
 * @param {StoredKey} stored
 * @param {() => void} recheck
 */
function conflictCard(draft, stored, recheck) {
  const { key, base, kind } = draft;
  const isSecret = base?.secret || stored.node?.secret;

  const keepTheirs = () => discardAndRecheck(draft, recheck);

  function keepMine() {
    // Base the draft on the stored version, so that saving overwrites that version.
    draft.base = stored.node;
    draft.index = stored.index;

    const isAlreadyDeleted = kind === "remove" && !stored.node;
    if (isAlreadyDeleted) discardDrafts([draft]);
    recheck();
  }

  // A value cannot overwrite a directory, and a new directory cannot overwrite anything.
  const canKeepMine = !stored.node || kind === "remove" || (kind === "set" && !stored.node.dir);

  let theirChange;
  if (stored.node?.dir) {
    const historyLink = h("a", { href: viewUrl("history", key), onclick: closeDialog }, "Its history");
    theirChange = h("p", "This is a directory. ", historyLink, " shows what has changed.");
  } else {
    theirChange = difference(`theirs ${key}`, base, stored.node, isSecret);
  }

  const theirTitle = stored.node ? "Changed by someone else" : "No longer exists";
  return changeCard(key, base, versionAfterSave(draft), badge("warn", "conflict"),
    h("div.conflict",
      h("section",
        h("header", h("h3", theirTitle), button("Keep theirs", keepTheirs)),
        theirChange,
      ),
      h("section",
        h("header", h("h3", "Your edit"), canKeepMine && button("Keep mine", keepMine)),
        draftDifference(draft, isSecret),
      ),
    ),
  );
}

/**
 * @param {Draft} draft
 * @param {() => void} recheck
 */
function discardAndRecheck(draft, recheck) {
  discardDrafts([draft]);
  recheck();
}

/**
 * Returns what the draft's key will contain after saving, or `undefined` if it will be deleted.
 * @param {Draft} draft
 */
function versionAfterSave(draft) {
  if (draft.kind === "remove") return undefined;
  if (draft.kind === "mkdir") return { dir: true };
  return cached(`new ${draft.key}`, [draft.text, draft.format], () => contentToWrite(draft)) ?? {};
}

/**
 * @param {Draft} draft
 * @param {boolean} [isSecret]
 */
function draftDifference(draft, isSecret) {
  // A secret can be deleted without being revealed, so the page may never have loaded its value.
  if (draft.kind === "remove" && draft.base?.secret) return h("p.muted", "The secret value is not shown.");

  return difference(`mine ${draft.key}`, draft.base, versionAfterSave(draft), isSecret);
}

/** @param {Draft} draft */
function ttlBadge(draft) {
  const seconds = ttlToWrite(draft);
  if (seconds) return badge("info", `TTL ${formatDuration(seconds * 1000)}`);
  if (draft.base?.expires) return badge("info", "TTL removed");
  return undefined;
}
