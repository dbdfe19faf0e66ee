// Opens the page in a tab, and provides the steps that several tests share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { WAIT_MS, eventually } from "./cluster.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").BrowserContextOptions} Options */

export const DESKTOP = { viewport: { width: 1280, height: 800 } };
export const PHONE = { viewport: { width: 390, height: 780 }, isMobile: true, hasTouch: true };

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/**
 * Opens a tab. Uncaught exceptions, violations of the Content Security Policy and requests to other servers
 * are collected in `faults`.
 *
 * If `SPINNEY_PAGE_DIR` is set, the page's files are read from that directory, so an edit needs no rebuild.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {Options} [options]
 */
export async function openTab(browser, url, options = {}) {
  const context = await browser.newContext({ locale: "en-GB", timezoneId: "UTC", ...DESKTOP, ...options });
  context.setDefaultTimeout(WAIT_MS);
  const { origin } = new URL(url);

  const dir = process.env.SPINNEY_PAGE_DIR;
  if (dir) {
    const policy = (await fetch(url)).headers.get("content-security-policy") ?? "";
    await context.route(/\/ui\//, (route) => {
      const file = new URL(route.request().url()).pathname.split("/ui/")[1] || "index.html";
      return route.fulfill({ path: join(dir, file), headers: { "content-security-policy": policy } });
    });
  }

  const page = await context.newPage();
  /** @type {string[]} */
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack ?? error.message));
  page.on("console", (line) => {
    if (/Content Security|Trusted/.test(line.text())) faults.push(line.text());
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== origin) faults.push(request.url());
  });

  await page.goto(url);
  return { page, faults };
}

/**
 * Goes to a view without a reload.
 * @param {Page} page
 * @param {string} route As in `keys/app/port`.
 */
export const go = (page, route) =>
  page.evaluate((hash) => new Promise((resolve) => {
    if (location.hash === new URL(hash, location.href).hash) resolve(undefined);
    addEventListener("hashchange", () => resolve(undefined), { once: true });
    location.hash = hash;
  }), `#/${route}`);

/**
 * @param {Page | import("playwright-core").Locator} within
 * @param {string} name
 */
export const button = (within, name) => within.getByRole("button", { name, exact: true });

/**
 * Waits until a text is visible.
 * @param {Page | import("playwright-core").Locator} within
 * @param {string | RegExp} text
 */
export const see = (within, text) =>
  within.getByText(text).filter({ visible: true }).first().waitFor();

/**
 * Opens the editor of a key, and replaces its text.
 * @param {Page} page
 * @param {string} key
 * @param {string} text
 */
export async function edit(page, key, text) {
  await go(page, `keys${key}`);
  await button(page, "Edit").click();
  await page.getByLabel("Value", { exact: true }).fill(text);
}

/**
 * Submits the name of a new key, and waits until the dialog has closed or shows an error.
 * @param {Page} page
 * @param {string} dir
 * @param {string} name
 */
export async function create(page, dir, name) {
  await go(page, `keys${dir}`);
  await button(page, "New key").click();
  await page.getByLabel("Name", { exact: true }).fill(name);
  await button(page, "Continue").click();
  await page.locator("body:not(:has(dialog)), dialog .notice.bad").waitFor();
}

/**
 * Submits the new path of a key, which leads to the review.
 * @param {Page} page
 * @param {string} from
 * @param {string} to
 */
export async function rename(page, from, to) {
  await go(page, `keys${from}`);
  await button(page, "Rename…").click();
  await page.getByLabel("New key").fill(to);
  await button(page, "Continue").click();
}

/**
 * Lets the next review make only its first dry run until it is confirmed, as if the user were quicker than
 * the page. A response to the write can be dropped with `loseResponse`.
 * @param {Page} page
 * @param {{loseResponse?: boolean}} [options]
 */
export async function holdChecks(page, { loseResponse } = {}) {
  let dryRuns = 0;
  let isConfirmed = false;
  await page.route(/\/v1\/review/, async (route) => {
    if (isConfirmed) return route.fallback();

    isConfirmed = Boolean(route.request().postDataJSON().confirm);
    if (isConfirmed && loseResponse) {
      await route.fetch();
      return route.abort();
    }
    dryRuns += 1;
    return isConfirmed || dryRuns === 1 ? route.fallback() : undefined;
  });
}

/**
 * Opens the review, waits for the dry run, and saves.
 * @param {Page} page
 */
export async function save(page, note = "") {
  await button(page, "Review").click();
  await page.getByLabel("Note").fill(note);
  await button(page, "Save").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/**
 * Fills in and submits the login dialog, which must already be open.
 * @param {Page} page
 * @param {string} user
 */
export async function logIn(page, user, password = "secret") {
  await page.getByLabel("User name").fill(user);
  await page.getByLabel("Password").fill(password);
  await button(page.getByRole("dialog"), "Log in").click();
}

/**
 * Asserts that axe-core finds no serious accessibility problem, and that nothing scrolls horizontally.
 * @param {Page} page
 */
export async function assertAccessible(page) {
  await page.evaluate(`window.axe || (() => { ${AXE} })(); undefined`);
  /** @type {import("axe-core").AxeResults} */
  const { violations } = await page.evaluate("axe.run({ resultTypes: ['violations'], preload: false })");
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  assert.deepEqual(serious.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}`)), []);

  const tooWide = await page.evaluate(() => [...document.querySelectorAll("html, main, dialog .body")]
    .filter((element) => element.scrollWidth > element.clientWidth).map((element) => element.tagName));
  assert.deepEqual(tooWide, []);
}

/**
 * Locates a key's row in the table of the view, and not in the tree.
 * @param {Page} page
 * @param {string} key
 */
export const row = (page, key) => page.locator(`main tr[data-key="${key}"]`);

/**
 * Waits until the elements have these texts, in this order.
 * @param {import("playwright-core").Locator} elements
 * @param {string[]} texts
 */
export const expectTexts = (elements, texts) =>
  eventually(async () => assert.deepEqual(await elements.allTextContents(), texts));
