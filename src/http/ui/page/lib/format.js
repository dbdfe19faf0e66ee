// Formats numbers, sizes and times for display.

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/** Formats a number with thousands separators, as in `12,345`. */
export const formatNumber = new Intl.NumberFormat("en").format;

/** Formats a number with at most three significant digits, as in `12,300`. */
export const formatRounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;

/** Formats a date and time in the user's language and time zone. */
export const formatTime =
  new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" }).format;

/**
 * Formats a count with its noun, as in `1 key` or `2 keys`.
 * @param {number} count
 * @param {string} singular
 */
export function formatCount(count, singular, plural = `${singular}s`) {
  return `${formatNumber(count)} ${count === 1 ? singular : plural}`;
}

/**
 * Formats a size in the largest unit that fits, as in `1.5 KiB`.
 * @param {number} bytes
 */
export function formatSize(bytes) {
  let amount = bytes;
  let unit = 0;
  while (amount >= 1024 && unit < SIZE_UNITS.length - 1) {
    amount /= 1024;
    unit += 1;
  }
  return `${formatRounded(amount)} ${SIZE_UNITS[unit]}`;
}

/**
 * Formats a duration with its two largest units, as in `3m 05s`. A negative duration becomes `0s`.
 * @param {number} ms
 */
export function formatDuration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const days = Math.floor(hours / 24);

  if (days > 0) return `${formatNumber(days)}d ${hours % 24}h`;
  if (hours > 0) return `${hours}h ${twoDigits(minutes % 60)}m`;
  if (minutes > 0) return `${minutes}m ${twoDigits(seconds % 60)}s`;
  return `${seconds}s`;
}

/**
 * Formats the time since an event in its largest unit, as in `3 hours ago`.
 * @param {number} ms
 */
export function formatAge(ms) {
  const minutes = Math.floor(ms / 60_000);
  const hours = Math.floor(minutes / 60);

  if (hours >= 48) return `${formatCount(Math.floor(hours / 24), "day")} ago`;
  if (minutes >= 120) return `${formatCount(hours, "hour")} ago`;
  return minutes > 0 ? `${formatCount(minutes, "minute")} ago` : "just now";
}

/** @param {number} value */
function twoDigits(value) {
  return String(value).padStart(2, "0");
}

/** @param {string} text */
export function capitalize(text) {
  return text[0].toUpperCase() + text.slice(1);
}
