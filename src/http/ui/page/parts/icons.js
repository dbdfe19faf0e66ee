// The page's icons. Each is a single SVG path, drawn as an outline on a grid of 16 by 16.

import { h } from "../lib/index.js";

const CIRCLE = "M8 1.75a6.25 6.25 0 1 0 0 12.5 6.25 6.25 0 0 0 0-12.5z";

const PATHS = {
  logo: "M6 1.5 1.5 11h9zM6 11v3.5M9.4 6.5l1.6-3 3.5 7.5h-4M11.5 11v3.5",
  dir: "M1.75 3.75a1 1 0 0 1 1-1H6l1.5 1.75h5.75a1 1 0 0 1 1 1v6.75a1 1 0 0 1-1 1H2.75a1 1 0 0 1-1-1z",
  file: "M3.25 2.75a1 1 0 0 1 1-1H9l3.75 3.75v7.75a1 1 0 0 1-1 1h-7.5a1 1 0 0 1-1-1zM8.75 2v3.75h3.75",
  next: "m6 4 4 4-4 4",
  previous: "m10 4-4 4 4 4",
  search: "M7 2.25a4.75 4.75 0 1 0 0 9.5 4.75 4.75 0 0 0 0-9.5zM10.5 10.5 14 14",
  add: "M8 3v10M3 8h10",
  close: "m4 4 8 8M12 4l-8 8",
  edit: "m10.75 2.25 3 3-8 8-3.5.5.5-3.5zM9 4l3 3",
  remove: "M2.5 4.25h11M6 4V2.25h4V4M4 4.5l.5 9.25h7l.5-9.25",
  copy: "M5.75 5.75h8v8h-8zM10.25 3.5V2.25h-8v8H3.5",
  download: "M8 2v8M4.75 7 8 10.25 11.25 7M2.75 13.5h10.5",
  undo: "M5.5 2.75 2.5 5.75l3 3M2.75 5.75H9.75a3.75 3.75 0 0 1 0 7.5H6",
  clock: `${CIRCLE}M8 4.75V8l2.25 1.5`,
  lock: "M3.25 7.25h9.5v6.5h-9.5zM5.25 7V5a2.75 2.75 0 0 1 5.5 0v2",
  queue: "M2 4h8M2 8h8M2 12h8M12 5.75 14.25 8 12 10.25",
  settings: "M2 4.75h7M12 4.75h2M2 11.25h2M7 11.25h7M10.5 3v3.5M5.5 9.5V13",
  good: `${CIRCLE}M5.25 8.25l2 2 3.5-4`,
  info: `${CIRCLE}M8 7.5V11M8 5v.1`,
  warn: "M8 2 1.5 13.5h13zM8 6.5v3M8 11.5v.1",
  bad: `${CIRCLE}M8 4.75V8.5M8 11v.1`,
};

/** @typedef {keyof typeof PATHS} IconName */

/** @param {IconName} name */
export function icon(name) {
  const path = h("path", { d: PATHS[name] });
  return h(`svg.icon.icon-${name}`, { viewBox: "0 0 16 16", "aria-hidden": true }, path);
}
