// Summarises a review: how many keys it affects, and each reason why the user should think twice.

import { formatCount, formatDuration, formatNumber, h } from "../../lib/index.js";
import { inlineText, keyText, notice } from "../../parts/index.js";

const ENDING_LABELS = {
  holds: "Lock", waits: "Waiter for the lock", registered: "Registration", works: "Claim in the queue",
};

/**
 * Renders a line such as "2 keys created, 1 key deleted".
 * @param {Review} review
 */
export function totalsLine({ keys = {} }) {
  const verbs = ["created", "changed", "deleted"].filter((verb) => keys[verb] > 0);
  const counts = verbs.map((verb) => `${formatCount(keys[verb], "key")} ${verb}`);
  return h("p.muted.grow.totals", counts.join(", "));
}

/**
 * Returns a notice for each consequence that destroys data, or that the user may not expect.
 * @param {Review} review
 * @param {object} intent
 */
export function dangersOf(review, intent = {}) {
  const { keys = {}, changes = [], transactions = 1 } = review;
  const dangers = [];

  if (keys.later > 0) {
    dangers.push(notice("bad", `This also undoes later changes of ${formatCount(keys.later, "key")}.`,
      "They are listed first. To keep them, cancel and undo single edits."));
  }
  if (review.unreadable) {
    dangers.push(notice("bad", "This deletes a directory that you may not read in full.",
      "The numbers below include only the keys that you can see."));
  } else if (keys.deleted > 0 && !("rename" in intent)) {
    dangers.push(notice("bad", `This deletes ${formatCount(keys.deleted, "key")}.`));
  }
  if ("expire" in intent && changes[0]?.after?.expires) {
    dangers.push(notice("warn", "The directory and everything in it will be deleted when the TTL runs out."));
  }
  for (const { key, expires } of review.expires_with ?? []) {
    const timeLeft = formatDuration(expires - review.now);
    dangers.push(notice("warn", ["What you write in ", keyText(key), ` will expire in ${timeLeft}.`],
      "That directory has a TTL, and is deleted with everything in it."));
  }
  for (const dir of review.outlives ?? []) {
    dangers.push(notice("warn", ["What you write will not expire with ", keyText(dir), "."],
      "It was to end with the TTL of that directory. Its new lifetime is shown below."));
  }
  if (!review.revertible && (keys.deleted > 0 || keys.changed > 0 || review.unreadable)) {
    dangers.push(notice("bad", "This is too large for the history, so you cannot count on undoing it.",
      ["To keep a copy, run ", h("code", "spinney export"), " first."]));
  }
  if (keys.ending > 0) dangers.push(endingNotice(keys.ending, review.ending ?? []));
  if (keys.detached > 0) {
    dangers.push(notice("warn", `This takes over ${formatCount(keys.detached, "key")} from a process.`,
      "Such a key no longer follows the lease that kept it alive, and the process may write it again."));
  }
  if (keys.skipped > 0) {
    dangers.push(notice("warn", `${formatCount(keys.skipped, "key is", "keys are")} left out.`,
      "Locks and registrations belong to running processes, which would not keep a copy alive."));
  }
  const queues = review.queues_left_alone ?? [];
  if (queues.length > 0) {
    const count = formatCount(queues.length, "queue is", "queues are");
    dangers.push(notice("info", `${count} left alone: ${queues.slice(0, 3).join(", ")}`,
      "To bring back the tasks of a queue, revert its own directory."));
  }
  if (transactions > 1) {
    dangers.push(notice("warn", `This is written in ${transactions} transactions, because of its size.`,
      "Other clients can see a part of the changes before the rest."));
  }
  return dangers;
}

/**
 * Names the locks and registrations that would end.
 * @param {number} total
 * @param {NonNullable<Review["ending"]>} named
 */
function endingNotice(total, named) {
  const lines = named.map(({ key, state, value }) => {
    return h("span.item", ENDING_LABELS[state], " ", keyText(key), value && [" (", inlineText(value), ")"]);
  });
  return notice("bad", `This ends ${formatCount(total, "lock or registration", "locks or registrations")}.`, [
    lines,
    total > named.length && h("span.item", `${formatNumber(total - named.length)} more`),
    "Their processes may still be running, and an undo does not bring them back.",
  ]);
}
