// Launches Chromium, configured so that it can connect only to 127.0.0.1.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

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
 * Starts the browser that the environment variable `CHROMIUM` names, or else `chromium` from the `PATH`.
 * @param {string[]} [flags]
 */
export function launch(flags = []) {
  const onPath = (process.env.PATH ?? "").split(delimiter).map((dir) => join(dir, "chromium"));
  const executablePath = process.env.CHROMIUM ?? onPath.find((path) => existsSync(path));
  if (!executablePath) throw new Error("chromium is not on the path: install it, or set CHROMIUM");
  return chromium.launch({ executablePath, args: [...FLAGS, ...flags] });
}
