// Launches Chromium, configured so that it can connect only to 127.0.0.1.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** The first is preferred: it builds no window around each tab, which saves a third of the time. */
const PROGRAMS = ["chromium-headless-shell", "chromium"];

const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--no-first-run",
  "--no-proxy-server",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/**
 * Starts the browser that the variable `CHROMIUM` names, or else one of `PROGRAMS` from the `PATH`.
 * @param {string[]} [flags]
 */
export function launch(flags = []) {
  const dirs = (process.env.PATH ?? "").split(delimiter);
  const onPath = PROGRAMS.flatMap((program) => dirs.map((dir) => join(dir, program)));
  const executablePath = process.env.CHROMIUM ?? onPath.find((path) => existsSync(path));
  if (!executablePath) throw new Error("chromium is not on the path: install it, or set CHROMIUM");
  return chromium.launch({ executablePath, args: [...FLAGS, ...flags] });
}
