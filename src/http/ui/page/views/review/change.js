// Renders the change of one key, in the same way for a review and for the history.

import { formatAge, formatCount, formatDuration, formatSize, h, storeNow } from "../../lib/index.js";
import { changeCard, difference } from "../../parts/difference.js";
import { badge, inlineText, keyText } from "../../parts/index.js";

/** A write that keeps a deadline sends the remaining time, so the deadline can move by about this much. */
const DEADLINE_TOLERANCE_MS = 2000;

/**
 * @param {string} id A unique name, under which the state of the card is remembered.
 * @param {KeyChange} change
 * @param {number} time The time of the change, from which TTLs are counted.
 * @param {Child} [actions]
 */
export function describeChange(id, change, time, actions) {
  const { key, before, after, later = 0, expired, expires_with: expiringDir, outlives } = change;
  const laterLabel = before?.dir && !after ? `${formatCount(later, "key")} written later` : "changed later";
  const headerEnd = [
    later > 0 && badge("warn", laterLabel),
    expired && badge("plain", "TTL ran out"),
    after && lifetimeBadge(before, after, time),
    actions,
  ];

  const timeLeft = expiringDir && formatDuration(expiringDir.expires - time);
  const isPermanent = !expiringDir && !after?.expires && !after?.lease;
  const inherited = [
    expiringDir && ["Expires with ", keyText(expiringDir.key), ` in ${timeLeft}.`],
    outlives && ["Will not expire with ", keyText(outlives), isPermanent ? ", and is permanent." : "."],
  ];
  const content = [inherited.map((line) => line && h("p.muted", line)), changeContent(id, change)];

  // One key can occur twice, if a file replaces a directory. So the card is identified by `id`.
  return h("div", { key: id }, changeCard(key, before, after, headerEnd, content));
}

/**
 * Renders a sentence that says who has made an edit, when and why.
 * @param {EditOrigin} origin
 */
export function describeOrigin({ index, time, author, author_kind: authorKind, note, expired }) {
  const age = formatAge(storeNow() - time);
  if (expired) return `A TTL ran out ${age}.`;
  return [
    `Edit ${index}, ${age}`,
    author && [authorKind === "user" ? " by " : ` through ${authorKind} `, h("b", inlineText(author))],
    note ? [": “", inlineText(note), "”"] : ".",
  ];
}

/**
 * Renders the difference between two versions of a key, or says why there is none to show.
 * @param {string} id
 * @param {KeyChange} change
 */
export function changeContent(id, { before, after, content }) {
  if (content) {
    const { keys, directories, size } = content;
    const nested = directories > 0 ? ` and ${formatCount(directories, "directory", "directories")}` : "";
    return h("p", "A directory with ", h("b", formatCount(keys, "key")), ` (${formatSize(size)})${nested}.`);
  }
  if (after?.dir) return h("p.muted", "This is a directory.");
  if (before?.dir && !after) return h("p.muted", "The directory and everything in it.");
  if (before?.cut || after?.cut) {
    return h("p.muted", "The values on this page are too large to compare them all.");
  }

  const isSecret = before?.secret || after?.secret;
  if (before?.unreadable) {
    const hint = h("p.muted", "You do not have permission to read the current value.");
    return [hint, after && difference(id, undefined, after, isSecret)];
  }
  return difference(id, before, after, isSecret);
}

/**
 * Says what happens to the TTL or the lease of a key.
 * @param {KeyNode | undefined} before
 * @param {KeyNode} after
 * @param {number} time
 */
export function lifetimeBadge(before, after, time) {
  if (after.lease) return badge("info", before?.lease === after.lease ? "keeps its lease" : "gets a lease");

  const oldTtl = before?.expires && formatDuration(before.expires - time);
  if (!after.expires) {
    if (before?.lease) return badge("warn", "lease removed, now permanent");
    return oldTtl && badge("warn", `TTL ${oldTtl} → none`);
  }

  const newTtl = formatDuration(after.expires - time);
  const isKept = Math.abs(after.expires - (before?.expires ?? 0)) <= DEADLINE_TOLERANCE_MS;
  if (!before || isKept) return badge("info", `TTL ${newTtl}`);
  return badge("warn", before.lease ? `lease → TTL ${newTtl}` : `TTL ${oldTtl ?? "none"} → ${newTtl}`);
}
