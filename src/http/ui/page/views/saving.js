// The writes that the Keys view can start. Each opens the dialog in `review/`, which shows what will happen.

import { formatCount, h, isWithin, pendingDrafts, viewUrl } from "../lib/index.js";
import { button, keyText, notice } from "../parts/index.js";
import { openReviewDialog } from "./review/dialog.js";
import { draftsSubject } from "./review/drafts.js";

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
  if (pendingDrafts().length > 0) openReviewDialog(draftsSubject);
}

/**
 * Reviews a copy of the key or directory `from` under the new key `to`.
 * @param {string} from
 * @param {string} to
 */
export function openCopyReview(from, to) {
  openReviewDialog(() => ({ intent: { copy: { from, to } }, ...relocation("Copy", "Copied", from, to) }));
}

/**
 * Reviews moving the key or directory `from` to the new key `to`.
 * @param {string} from
 * @param {string} to
 */
export function openRenameReview(from, to) {
  const intent = { rename: { from, to } };
  openReviewDialog(() => ({ intent, ...relocation("Rename", "Renamed", from, to) }));
}

/**
 * Reviews a new TTL for a directory.
 * @param {string} dir
 * @param {number} [seconds] If this is missing, its TTL is removed.
 */
export function openTtlReview(dir, seconds) {
  openReviewDialog(() => ({
    intent: { expire: { key: dir, ttl: seconds } },
    title: ["Review the TTL of ", keyText(dir)],
    submitLabel: "Set TTL",
    successMessage: seconds ? "The TTL was set." : "The TTL was removed.",
  }));
}

/**
 * Returns what the reviews of a copy and of a rename have in common.
 * @param {string} verb
 * @param {string} pastTense
 * @param {string} from
 * @param {string} to
 * @returns {import("./review/dialog.js").ReviewSubject}
 */
function relocation(verb, pastTense, from, to) {
  const warnings = [];
  if (pendingDrafts().some((draft) => isWithin(draft.key, from))) {
    warnings.push(notice("warn", "Your unsaved edits are not included.", "Cancel, and save them first."));
  }

  /** @param {{key: string, node?: KeyNode}} conflict */
  function conflictNotice({ key, node }) {
    if (!node) return notice("bad", [keyText(key), " no longer exists."]);
    return notice("bad", [keyText(key), " already exists."], "Choose another name, or delete it first.");
  }

  return {
    title: [verb, " ", keyText(from), " to ", keyText(to)],
    submitLabel: verb,
    successMessage: [pastTense, " ", keyText(from), " to ", keyText(to), "."],
    warnings,
    whenBlocked: (review) => review?.conflicts?.map(conflictNotice),
    onWritten() {
      location.hash = viewUrl("keys", to);
    },
  };
}
