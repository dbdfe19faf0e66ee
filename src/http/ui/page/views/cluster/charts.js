// Small live charts, from the counters that the page has collected since it was opened.

import { about, h, size } from "../../lib/index.js";

const SPAN_MS = 120_000;
const [WIDTH, HEIGHT] = [240, 48];

/** The responses of the last `SPAN_MS`. @type {Cluster[]} */
let samples = [];

/** @param {Cluster} cluster */
export function record(cluster) {
  if (samples.at(-1) === cluster) return;
  // Behind a proxy, another member can answer, and a restart resets the counters.
  const isComparable = (/** @type {Cluster} */ { member, now, counters }) => member === cluster.member &&
    now < cluster.now && cluster.now - now <= SPAN_MS && !(counters.commits > cluster.counters.commits);
  samples = [...samples.filter(isComparable), cluster];
}

/** @param {Cluster} cluster */
export function charts({ counters }) {
  const steps = samples.slice(1).map((sample, i) => {
    const grown = (/** @type {string} */ name) => sample.counters[name] - samples[i].counters[name];
    return {
      at: sample.now,
      rate: (1000 * grown("index")) / (sample.now - samples[i].now),
      commitMs: (1000 * grown("commit_seconds")) / grown("commits"),
    };
  });
  const disk = counters.disk_bytes > 0 && ` · ${size(counters.disk_free_bytes)} free on disk`;
  return h("div.charts",
    chart("Writes", steps.map(({ at, rate }) => [at, rate]), (rate) => `${about(rate)}/s`, "Whole cluster"),
    chart("Commit time", steps.map(({ at, commitMs }) => [at, commitMs]), (ms) => `${about(ms)} ms`,
      "Mean of writes through this member"),
    chart("Space", samples.map(({ now, counters }) => [now, counters.tree_bytes]), size,
      [`Limit ${size(counters.tree_bytes_max)}`, disk]));
}

/**
 * @param {string} title @param {number[][]} series Times and values. A value that is unknown is `NaN`.
 * @param {(value: number) => string} format @param {Child} remark
 */
function chart(title, series, format, remark) {
  const known = series.filter(([, value]) => Number.isFinite(value));
  const [peak, end] = [Math.max(0, ...known.map(([, value]) => value)), series.at(-1)?.[0] ?? 0];
  // The chart fills its width from the start, and then scrolls.
  const span = Math.max(10_000, end - (series[0]?.[0] ?? end));
  const xs = known.map(([at]) => WIDTH * (1 - (end - at) / span));
  const line = known.map(([, value], i) => `${xs[i]} ${HEIGHT * (1 - (0.85 * value) / (peak || 1))}`);
  const latest = known.at(-1);
  return h("figure.card.chart",
    h("figcaption", h("h3", title), latest && h("span.muted", `peak ${format(peak)}`)),
    h("strong", latest ? format(latest[1]) : "–"),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" }, latest && [
      h("path.area", { d: `M${xs[0]} ${HEIGHT}L${line.join("L")}V${HEIGHT}z` }),
      h("path.line", { d: `M${line.join("L")}` }),
    ]),
    h("p.muted", remark));
}
