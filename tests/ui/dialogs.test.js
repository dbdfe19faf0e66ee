// Tests the dialogs and the live data with mistyped paths, slow responses, and an impatient user.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { button, create, edit, expectTexts, go, rename, row, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });

/**
 * Holds back the next request to `url`. The returned function waits until that request has been made.
 * @param {import("playwright-core").Page} page
 * @param {RegExp} url
 * @param {string} [bodyPart] Only a request whose body contains this text counts.
 */
async function holdRequest(page, url, bodyPart = "") {
  /** @type {import("playwright-core").Route | undefined} */
  let held;
  await page.route(url, async (route) => {
    if (held || !(route.request().postData() ?? "").includes(bodyPart)) await route.fallback();
    else held = route;
  });
  return () => eventually(() => held ?? assert.fail(`no request to ${url}`));
}

test("a mistyped path can be corrected, and the editor of a new key gets the focus", async (t) => {
  await store.set({ "/typed/a": "1" });
  const page = await open(t, "keys/typed");
  await button(page, "Rename…").click();
  await page.getByLabel("New key").fill("/typed/inner");
  await page.keyboard.press("Enter");
  await see(page, "Choose a path outside of the original.");
  await button(page, "Cancel").click();

  await button(page, "New key").click();
  const name = page.getByLabel("Name", { exact: true });
  await name.fill("../b");
  await name.press("Enter");
  await see(page, "A path cannot contain “..”.");

  await name.fill("b");
  await name.press("Enter");
  await page.locator("textarea:focus").waitFor();
});

test("a dialog that is cancelled while it checks a name does not continue", async (t) => {
  await store.set({ "/cancel/a": "1" });
  const page = await open(t, "keys/cancel");
  for (const [i, label] of ["New key", "Rename…"].entries()) {
    const held = await holdRequest(page, /nodes.*unwanted/);
    await button(page, label).click();
    await page.locator("dialog input").fill("unwanted");
    await button(page, "Continue").click();
    const request = await held();
    await button(page, "Cancel").click();
    await request.abort();

    // By the time that a later change appears, the page has handled the end of the request.
    await store.set({ [`/cancel/${i}`]: "1" });
    await row(page, `/cancel/${i}`).waitFor();
    assert.equal(await page.locator("dialog, .unsaved").count(), 0);
  }
});

test("a slow save says that it is waiting, and reports a failure after its dialog was closed", async (t) => {
  await store.set({ "/late": "1" });
  const page = await open(t, "keys/late");
  await edit(page, "/late", "2");
  await button(page, "Review").click();
  await see(page, "Ready to save.");

  const held = await holdRequest(page, /v1\/.*review/, "confirm");
  await button(page, "Save").click();
  const request = await held();
  await see(page, "Waiting for the server…");
  await button(page, "Cancel").click();
  await request.abort();

  await see(page.locator(".banner"), "may or may not have taken effect");
  await button(page, "Dismiss").click();
  await expectTexts(page.locator(".banner"), [""]);
});

test("the shortcut for the review waits for the review's code", async (t) => {
  await store.set({ "/hasty": "1" });
  const page = await open(t, "keys/hasty");
  await button(page, "Edit").click();
  await page.locator("textarea").waitFor();

  const held = await holdRequest(page, /deferred\.js$/);
  await page.reload({ waitUntil: "commit" });
  const request = await held();
  await button(page, "Delete").click();
  await page.keyboard.press("Control+Enter");
  await request.fallback();
  await see(page, "This deletes 1 key.");
});

test("a single slow response does not delay the next change", async (t) => {
  await store.set({ "/slow": "1" });
  const page = await open(t, "keys");
  await row(page, "/slow").waitFor();

  // The page's clock moves only when the test sets it, so the speed of the machine does not matter.
  const setClock = (/** @type {number} */ ms) => page.evaluate((now) => {
    performance.now = () => now;
  }, ms);

  await setClock(0);
  const held = await holdRequest(page, /nodes\/slow/);
  await go(page, "keys/slow");
  const request = await held();
  await setClock(2000);
  await request.fallback();
  await expectTexts(page.locator("pre"), ["1"]);

  await store.set({ "/slow": "2" });
  await setClock(3000);
  await expectTexts(page.locator("pre"), ["2"]);
});

test("a long search term works, and a name that is too long can be corrected", async (t) => {
  const text = "設定".repeat(50);
  await store.set({ "/long/key": text });
  const page = await open(t, "keys");
  await page.getByLabel("Search names and values").fill(text);
  await page.keyboard.press("Enter");
  await row(page, "/long/key").waitFor();

  const dialog = page.getByRole("dialog");
  await create(page, "/long", "n".repeat(5000));
  await see(dialog, /This name cannot be used\. Key of 5006 bytes exceeds the limit/);
  await page.getByLabel("Name", { exact: true }).fill("設".repeat(50_000));
  await button(page, "Continue").click();
  await see(dialog, "This name cannot be used. It is too long.");
  await button(page, "Cancel").click();

  await rename(page, "/long/key", "n".repeat(5000));
  await see(dialog, "This name cannot be used.");
  await button(page, "Cancel").click();
  await create(page, "/long", "key/below");
  await button(page, "Review").click();
  await see(dialog, "/long/key has a value, so it cannot contain keys");
});
