// Numbers, sizes and times for people.

export const number = new Intl.NumberFormat("en").format;

/** Rounds to three digits. */
export const about = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 }).format;

/** Formats a time in the user's language and time zone. */
export const time = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" }).format;

/** Formats a count with its noun, as in `2 keys`. @param {number} value @param {string} noun */
export const count = (value, noun, plural = `${noun}s`) => `${number(value)} ${value === 1 ? noun : plural}`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${about(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Formats a duration with its two largest units, as in `3m 05s`. @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(seconds / unit));
  const two = (/** @type {number} */ value) => String(value).padStart(2, "0");
  if (days > 0) return `${number(days)}d ${hours % 24}h`;
  if (hours > 0) return `${hours}h ${two(minutes % 60)}m`;
  return minutes > 0 ? `${minutes}m ${two(seconds % 60)}s` : `${seconds}s`;
}
