// Saving: the bar that counts unsaved edits, and their review with a dry run and conflicts.

import {
  CODE, asApiError, cached, call, change, count, discard, drafts, duration, h, href, live, mistakeIn,
  newContent, newTtl, path, pendingDrafts, rebase, transactionOf,
} from "../lib/index.js";
import {
  announce, badge, button, changeCard, closeDialog, difference, field, inline, notice, openDialog,
} from "../parts/index.js";
import { Refused, writeAndVerify } from "./verdict.js";

/**
 * @typedef {{index: number, node?: KeyNode}} Stored A key as it is now. Without a node, it is gone.
 * @typedef {{isPassed?: boolean, error?: ApiError, conflicts?: Map<string, Stored>}} DryRun Its result.
 */

const TXN = path("txn", "", { keys: "stored" });
const RETRY_MS = 5000;

export function unsavedBar() {
  const list = pendingDrafts();
  return list.length > 0 && h("aside.unsaved", { "aria-label": "Unsaved edits" },
    h("span.dot.warn"), h("strong.grow", count(list.length, "unsaved edit")),
    button("Review", review, { look: "primary" }));
}

/** Opens the review of all unsaved edits. */
export function review() {
  const state = { result: /** @type {DryRun} */ ({}), checkedAt: 0, isRefused: false };

  /** Starts a dry run. It fills a result of its own, so a late one cannot pass newer edits. */
  async function check() {
    const [list, result] = [pendingDrafts(), {}];
    if (list.length === 0) return closeDialog();
    change(state, { result, checkedAt: performance.now(), isRefused: false });
    if (!list.some(mistakeIn)) change(result, await dryRun(list));
  }

  /** @param {Record<string, string>} fields */
  async function submit({ note }) {
    const list = pendingDrafts().map((draft) => ({ ...draft }));
    let verdict;
    try {
      verdict = await writeAndVerify(TXN, "POST", { ...transactionOf(list), note: note || undefined });
    } catch (error) {
      if (error instanceof Refused) {
        // The drafts stay, so that the user can correct them.
        state.isRefused = true;
        if (error.restored) rebase(list, error.restored);
      }
      if (asApiError(error).code !== CODE.changed) throw error;
      await check();
      return false;
    }
    // During a slow save, the user can close the dialog and type on.
    discard(list.filter((saved) => JSON.stringify(saved) === JSON.stringify(drafts.get(saved.key))));
    announce(`Saved ${count(list.length, "edit")}. ${verdict}`.trim());
  }

  openDialog(() => {
    const [list, { result }] = [pendingDrafts(), state];
    if (result.error?.isTemporary && performance.now() > state.checkedAt + RETRY_MS) check();
    return {
      title: `Review ${count(list.length, "edit")}`,
      body: [
        // After a refusal by the replicas, it would be misleading to say that the dry run has passed.
        !state.isRefused && summary(list, result, check),
        list.map((draft) => card(draft, result, check)),
      ],
      footer: noteField(),
      action: "Save",
      isBlocked: !result.isPassed,
      isWide: true,
      submit,
    };
  });
  check();
}

/** The note of an edit. 256 characters fit the server's limit of 1,024 bytes. */
export const noteField = () =>
  field("Note", { name: "note", maxlength: 256, placeholder: "Why, for the history", autofocus: true });

/** @param {Draft[]} list @returns {Promise<DryRun>} */
async function dryRun(list) {
  const attempt = (/** @type {object} */ txn) =>
    call(TXN, "POST", { ...txn, dry_run: true }).then(() => undefined, asApiError);
  const error = await attempt(transactionOf(list));
  const conflicts = new Map();
  // The server names only the first condition that fails, so each is tested alone.
  for (const draft of error?.code === CODE.changed ? list : []) {
    if ((await attempt({ ...transactionOf([draft]), operations: [] }))?.code !== CODE.changed) continue;
    await call(path("nodes", draft.key, { limit: 1, reveal: true })).then(
      (stored) => conflicts.set(draft.key, stored),
      (failure) => failure.code === CODE.missing && conflicts.set(draft.key, { index: 0 }));
  }
  return { isPassed: !error, error, conflicts };
}

/** @param {Draft[]} list @param {DryRun} result @param {() => void} check */
function summary(list, { isPassed, error, conflicts }, check) {
  if (isPassed) return notice("good", "The dry run has passed.", "All edits are written, or none.");
  if (conflicts?.size) {
    return notice("warn", `${count(conflicts.size, "key has", "keys have")} changed since you began.`,
      "Nothing was written. Choose which version to keep.");
  }
  if (list.some(mistakeIn)) return notice("bad", "An edit needs a correction.", "Cancel, and edit it again.");
  const doing = live.hasLeader ? "Checking the edits…" : "Waiting for a leader to check the edits…";
  if (!error) return notice("info", doing, "Nothing is written yet.");
  const title = error.isTemporary ? "The edits cannot be checked now." : "The edits are refused.";
  return notice("bad", title, inline(error.message), button("Check again", check));
}

/** @param {Draft} draft @param {DryRun} result @param {() => void} check */
function card(draft, { conflicts }, check) {
  const { key, base, kind } = draft;
  const [stored, mistake, ttl] = [conflicts?.get(key), mistakeIn(draft), newTtl(draft)];
  const content = cached(`new ${key}`, [draft.text, draft.format], () => newContent(draft));
  const after = { set: content ?? {}, mkdir: { dir: true }, remove: undefined }[kind];
  const isSecret = base?.secret || stored?.node?.secret;
  const mine = base?.secret && kind === "remove" ? h("p.muted", "A secret.")
    : difference(`mine ${key}`, base, after, isSecret);
  const drop = () => {
    discard([draft]);
    check();
  };
  if (!stored) {
    const life = ttl ? `TTL ${duration(ttl * 1000)}` : base?.expires && "TTL removed";
    const extra = [after && !mistake && life && badge("info", life), button("Discard", drop)];
    return changeCard(key, base, after, extra, mistake ? h("p.mistake", mistake) : mine);
  }
  const keepMine = () => {
    Object.assign(draft, { base: stored.node, index: stored.index });
    return kind === "remove" && !stored.node ? drop() : check();
  };
  const mayKeep = !stored.node || kind === "remove" || (kind === "set" && !stored.node.dir);
  const edits = h("a", { href: href("history", key), onclick: closeDialog }, "Its history");
  const theirs = stored.node?.dir ? h("p", "A directory. ", edits, " has the changes.")
    : difference(`theirs ${key}`, base, stored.node, isSecret);
  return changeCard(key, base, after, badge("warn", "conflict"), h("div.conflict",
    h("section", h("header", h("h3", stored.node ? "In the store now" : "Deleted in the store"),
      button("Keep theirs", drop)), theirs),
    h("section", h("header", h("h3", "Your edit"), mayKeep && button("Keep mine", keepMine)), mine)));
}
