// Takes screenshots of each view, in light and dark and at a phone's width, of a cluster with sample data.
//
//   npm run screenshots -- DIR [PATTERN]     all of them, or those whose names match, into DIR
//   npm run screenshots -- --readme          the picture in the manual, into docs/images

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./support/browser.js";
import { PROGRAM, eventually, example, start, startCluster } from "./support/cluster.js";
import { createQueue } from "./support/queues.js";
import { client } from "./support/store.js";
import { DESKTOP, PHONE, button, edit, go, logIn, openTab, see } from "./support/tab.js";

const [target = "screenshots", pattern = ""] = process.argv.slice(2);
const isReadme = target === "--readme";
const dir = isReadme ? join(import.meta.dirname, "../../docs/images") : target;
const wanted = new RegExp(isReadme ? "^history-light$" : pattern);

const routes = (/** @type {number} */ timeout_ms, /** @type {string[]} */ hosts) =>
  JSON.stringify({ path: "/checkout", hosts, timeout_ms, retry: { attempts: 3, backoff: "250ms" } });

const cluster = await startCluster({ electionMs: 300 });
const url = cluster.urls[await cluster.leader()];
const store = client(url, "root:secret");
await store.set({
  "/app/greeting": "Welcome",
  "/app/workers": "5",
  "/shop/db/url": "postgres://db-1.internal:5432/shop",
  "/shop/db/pool_size": "16",
  "/shop/features/gift_cards": "false",
  "/shop/features/one_click": "true",
  "/shop/limits/free": "100",
  "/shop/limits/paid": "5000",
  "/shop/banner": "Free shipping until Sunday",
  "/shop/routes": routes(800, ["10.0.0.11", "10.0.0.12"]),
}, "Import the settings of production");
const session = (/** @type {number} */ i) =>
  ({ set: `/sessions/${i * 7919}`, value: `user-${i}`, ttl: 900 + i });
await store.txn([
  { set: "/shop/logo", base64: "iVBORw0KGgoAAAANSUhEUgAAAEAAAABACAYAAACqaXHe" },
  { set: "/shop/maintenance", value: "db-2 is being replaced", ttl: 5400 },
  { set: "/app/greting", value: "Hello" },
  { set: "/uploads/invoice\u202Efdp.exe", value: "<b>first line</b>\r\nsecond line\0" },
  ...Array.from({ length: 1200 }, (_, i) => session(i)),
]);

await createQueue(store, "/mail", [
  { id: "receipt-8812", group: "ann", reason: "550 the mailbox does not exist" },
  { id: "receipt-8813", worker: "web-1:4107", fields: { to: "bob@example.com", token: "hunter2" } },
  { id: "reminder-17", delayMs: 7_200_000 },
  { id: "welcome-204", fields: { to: "eve@example.com", subject: "Welcome to the shop" } },
]);

// These programs provide the content of the Settings and Locks views.
const lock = (/** @type {string[]} */ ...args) =>
  start(PROGRAM, ["--endpoints", cluster.urls.join(","), "lock", ...args, "--", "sleep", "600"]);
const programs = [
  start(example("service"), [], { SPINNEY_STORE: url }),
  start(example("service"), [], { SPINNEY_STORE: cluster.urls.find((other) => other !== url) ?? url }),
  ...[1, 2, 3].map(() => lock("/jobs/backup")),
  ...[1, 2].map(() => lock("/jobs/reports", "--shared")),
];
await eventually(async () => (await store.node("/services")).nodes[1].key);

// Edits by two users fill the History view.
await store.addUser("anna", ["/*"], ["/*"]);
await store.call("PUT", "v2/auth/users/root", { user: "root", password: "secret" });
const ofPrograms = { read: ["/*"], write: ["/app*", "/jobs*", "/reports*", "/services*"] };
await store.call("PUT", "v2/auth/roles/guest", { role: "guest", permissions: { kv: ofPrograms } });
await store.call("PUT", "v2/auth/enable");
await store.set({ "/shop/features/gift_cards": "true" }, "Launch gift cards");
await client(url, "anna:secret").set({
  "/shop/db/pool_size": "32",
  "/shop/routes": routes(1500, ["10.0.0.11", "10.0.0.12", "10.0.0.13"]),
}, "Prepare the checkout for the sale");
await client(url, "anna:secret").set({ "/shop/limits/free": "250" }, "Raise the free limit for the weekend");

// A varying rate of writes gives the charts something to show.
const load = setInterval(() => {
  for (let i = 0; i < 3 + 3 * Math.sin(Date.now() / 3000); i += 1) {
    store.txn([session(0)]).catch(() => {});
  }
}, 500);

/** Whether the scene of a conflict has changed a value, which the next look must not see. */
let hasConflicted = false;

/**
 * The steps that lead to each screenshot. They share one tab, so each scene depends on the previous ones.
 * @type {Record<string, (page: import("./support/tab.js").Page) => Promise<unknown>>}
 */
const SCENES = {
  login: (page) => button(page, "Log in").click(),
  keys: (page) => logIn(page, "root").then(() => see(page, "Log out")).then(() => go(page, "keys/shop")),
  history: (page) => go(page, "history/shop"),
  undo: (page) => button(page, "Undo…").nth(1).click(),
  large: (page) => page.keyboard.press("Escape").then(() => go(page, "keys/sessions")),
  json: (page) => go(page, "keys/shop/routes"),
  hex: (page) => go(page, "keys/shop/logo"),
  marks: (page) => go(page, "keys/uploads"),
  missing: (page) => go(page, "keys/shop/nothing"),
  search: (page) => go(page, "search?q=db"),
  settings: (page) => go(page, "settings/app"),
  locks: (page) => go(page, "locks"),
  queues: (page) => go(page, "queues"),
  tasks: (page) => go(page, "queues/mail"),
  cluster: (page) => go(page, "cluster"),
  async editor(page) {
    await edit(page, "/shop/banner", "Free shipping until Monday");
    await edit(page, "/shop/routes", routes(2000, ["10.0.0.12", "10.0.0.13"]));
    await button(page, "Indent").click();
  },
  review: (page) => button(page, "Review").click().then(() => see(page, "Ready to save.")),
  async conflict(page) {
    await store.set({ "/shop/banner": "Free returns until Sunday" });
    hasConflicted = true;
    await see(page, "Changed by someone else");
  },
  async problem(page) {
    await page.keyboard.press("Escape");
    await cluster.kill(cluster.urls.findIndex((other) => other !== url));
    await go(page, "cluster");
    await page.locator("main .notice").first().waitFor();
  },
};

/** @type {Record<string, import("./support/tab.js").Options>} */
const LOOKS = {
  light: isReadme ? { viewport: { width: 1100, height: 720 } } : DESKTOP,
  dark: { ...DESKTOP, colorScheme: "dark" },
  phone: PHONE,
};

mkdirSync(dir, { recursive: true });
const browser = await launch(["--font-render-hinting=none"]);
try {
  for (const [look, options] of Object.entries(LOOKS)) {
    const scenes = Object.entries(SCENES);
    const last = scenes.findLastIndex(([name]) => wanted.test(`${name}-${look}`));
    if (last < 0) continue;
    await cluster.heal();
    if (hasConflicted) await store.set({ "/shop/banner": "Free shipping until Sunday" });
    const { page, faults } = await openTab(browser, `${url}/ui/`, options);
    for (const [name, play] of scenes.slice(0, last + 1)) {
      await play(page);
      if (!wanted.test(`${name}-${look}`)) continue;
      await page.mouse.move(0, 0);
      await sleep(700);
      await page.locator(".loading").waitFor({ state: "detached" });
      await page.screenshot({ path: join(dir, isReadme ? "web-page.png" : `${name}-${look}.png`) });
    }
    faults.forEach((fault) => console.error(fault));
    await page.context().close();
  }
} finally {
  clearInterval(load);
  await browser.close();
  await Promise.all(programs.map((program) => program.kill()));
  await cluster.stop();
}
