// Draws small live charts of the cluster's activity. The server reports only the current values of its
// counters, so the page collects samples of them while it is open.

import { formatRounded, formatSize, h } from "../../lib/index.js";

/**
 * A point of a chart. An unknown value is `NaN`, such as the commit time of an interval without commits.
 * @typedef {{time: number, value: number}} ChartPoint
 */

// The time axis grows from the shorter span to the longer one as samples arrive, and then scrolls.
const SPAN_MS_MIN = 10_000;
const SPAN_MS_MAX = 120_000;

// The size of a chart in SVG coordinates.
const WIDTH = 240;
const HEIGHT = 48;

/** The fraction of the height that the largest value reaches. */
const PEAK_HEIGHT = 0.85;

/**
 * The recent responses of the server, oldest first.
 * @type {Cluster[]}
 */
let samples = [];

/**
 * Adds a response to the charts, unless it is already the latest sample.
 * @param {Cluster} latest
 */
export function recordSample(latest) {
  if (samples.at(-1) === latest) return;

  samples = samples.filter((sample) => {
    const ageMs = latest.now - sample.now;
    const isRecent = ageMs > 0 && ageMs <= SPAN_MS_MAX;

    // Counters can only be compared within one run of one member. Behind a proxy, the member can change.
    const hasRestarted = sample.counters.commits > latest.counters.commits;
    return isRecent && sample.member === latest.member && !hasRestarted;
  });
  samples.push(latest);
}

/** @param {Cluster} cluster */
export function charts({ counters }) {
  const writeRates = [];
  const commitTimes = [];
  for (let i = 1; i < samples.length; i += 1) {
    const previous = samples[i - 1];
    const current = samples[i];

    const elapsedMs = current.now - previous.now;
    const writes = current.counters.index - previous.counters.index;
    writeRates.push({ time: current.now, value: (1000 * writes) / elapsedMs });

    const commits = current.counters.commits - previous.counters.commits;
    const commitSeconds = current.counters.commit_seconds - previous.counters.commit_seconds;
    commitTimes.push({ time: current.now, value: (1000 * commitSeconds) / commits });
  }

  const sizes = samples.map((sample) => ({ time: sample.now, value: sample.counters.tree_bytes }));
  const sizeCaption = [
    `Limit ${formatSize(counters.tree_bytes_max)}`,
    counters.disk_bytes > 0 && ` · ${formatSize(counters.disk_free_bytes)} free on disk`,
  ];

  return h("div.charts",
    chart("Writes", writeRates, (rate) => `${formatRounded(rate)}/s`, "In the whole cluster"),
    chart("Commit time", commitTimes, (ms) => `${formatRounded(ms)} ms`, "Average for writes to this member"),
    chart("Data size", sizes, formatSize, sizeCaption),
  );
}

/**
 * @param {string} title
 * @param {ChartPoint[]} points
 * @param {(value: number) => string} format
 * @param {Child} caption
 */
function chart(title, points, format, caption) {
  const known = points.filter(({ value }) => Number.isFinite(value));
  const latest = known.at(-1);
  const peak = Math.max(0, ...known.map(({ value }) => value));

  const startTime = points.at(0)?.time ?? 0;
  const endTime = points.at(-1)?.time ?? 0;
  const spanMs = Math.max(SPAN_MS_MIN, endTime - startTime);

  // The newest point is at the right edge. In SVG, the y axis points down.
  const coordinates = known.map(({ time, value }) => ({
    x: WIDTH * (1 - (endTime - time) / spanMs),
    y: HEIGHT * (1 - (PEAK_HEIGHT * value) / (peak || 1)),
  }));

  return h("figure.card.chart",
    h("figcaption", h("h3", title), latest && h("span.muted", `peak ${format(peak)}`)),
    h("strong", latest ? format(latest.value) : "–"),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" }, curve(coordinates)),
    h("p.muted", caption),
  );
}

/**
 * Draws a line through the coordinates, and fills the area below it.
 * @param {{x: number, y: number}[]} coordinates
 */
function curve(coordinates) {
  if (coordinates.length === 0) return undefined;

  const line = coordinates.map(({ x, y }) => `${x} ${y}`).join("L");
  return [
    h("path.area", { d: `M${coordinates[0].x} ${HEIGHT}L${line}V${HEIGHT}z` }),
    h("path.line", { d: `M${line}` }),
  ];
}
