// A tab with the page, and the steps that several tests take in it.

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
 * Opens a tab that records the page's exceptions, violations of its policy, and requests to other servers.
 * With the variable `SPINNEY_PAGE_DIR`, the files come from there, so an edit of them needs no build.
 * @param {import("playwright-core").Browser} browser @param {string} url @param {Options} [options]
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
  page.on("console", (line) => /Content Security|Trusted/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => new URL(request.url()).origin === origin || faults.push(request.url()));
  await page.goto(url);
  return { page, faults };
}

/** Goes to a view without a reload. @param {Page} page @param {string} route As in `keys/app/port`. */
export const go = (page, route) =>
  page.evaluate((hash) => new Promise((resolve) => {
    if (location.hash === new URL(hash, location.href).hash) resolve(undefined);
    addEventListener("hashchange", () => resolve(undefined), { once: true });
    location.hash = hash;
  }), `#/${route}`);

/** @param {Page | import("playwright-core").Locator} within @param {string} name */
export const button = (within, name) => within.getByRole("button", { name, exact: true });

/** Waits until a text is visible. @param {Page | import("playwright-core").Locator} within */
export const see = (within, /** @type {string | RegExp} */ text) =>
  within.getByText(text).filter({ visible: true }).first().waitFor();

/** Opens the editor of a key, and replaces its text. @param {Page} page @param {string} key */
export async function edit(page, key, /** @type {string} */ text) {
  await go(page, `keys${key}`);
  await button(page, "Edit").click();
  await page.getByLabel("Value", { exact: true }).fill(text);
}

/** Opens the review, waits for the dry run, and saves. @param {Page} page */
export async function save(page, note = "") {
  await button(page, "Review").click();
  await page.getByLabel("Note").fill(note);
  await button(page, "Save").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

/** Fills the open form to log in. @param {Page} page @param {string} user */
export async function logIn(page, user, password = "secret") {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password").fill(password);
  await button(page.getByRole("dialog"), "Log in").click();
}

/** Asserts that axe-core finds no serious fault, and that all fits the screen. @param {Page} page */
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

/** The row of a key in the view, as opposed to the tree. @param {Page} page @param {string} key */
export const row = (page, key) => page.locator(`main tr[data-key="${key}"]`);

/**
 * Waits until the elements have these texts, in this order.
 * @param {import("playwright-core").Locator} elements @param {string[]} texts
 */
export const expectTexts = (elements, texts) =>
  eventually(async () => assert.deepEqual(await elements.allTextContents(), texts));
