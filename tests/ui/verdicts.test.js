// Tests how the page reports whether replicas have applied a save, a deletion or a revert. The only replica
// is `examples/service`, which runs as a mirror.

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { eventually, example, start } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, save, see } from "./support/tab.js";

// The short TTLs in `examples/service` require a short election timeout. That is safe even on a busy machine,
// because a single member cannot lose an election.
const { cluster, open, store } = await suite({ members: 1, electionMs: 300 });
const KEY = "/app/workers";
const REASON = "at least one worker is needed";
await store.set({ [KEY]: "7" });
after(start(example("service"), [], { SPINNEY_STORE: cluster.urls[0] }).kill);

/**
 * Writes a value, and waits until the replica has reported on it.
 * @param {string} value
 */
async function setAndWait(value) {
  const { index } = await store.set({ [KEY]: value, "/app/greeting": "Hello" });
  await eventually(async () => {
    const [verdict] = (await store.call("GET", `spinney/v1/verdict/app?index=${index}`)).verdicts;
    assert.equal(verdict.applied + verdict.refusing, 1);
  });
}

beforeEach(() => setAndWait("7"));

/**
 * Opens a tab whose requests for a verdict are delayed until the replica has answered. Otherwise, a busy
 * machine could make the page report that the replica did not answer.
 * @param {import("node:test").TestContext} t
 */
async function openPatiently(t, view = "keys") {
  const page = await open(t, view);
  await page.route(/\/v1\/verdict(?!.*wait=false)/, async (route) => {
    await eventually(async () => {
      const { verdicts } = await (await fetch(route.request().url())).json();
      assert.ok(verdicts[0].is_final);
    });
    await route.continue();
  });
  return page;
}

/**
 * Saves a value that the replica refuses.
 * @param {import("./support/tab.js").Page} page
 */
async function saveBadValue(page) {
  await edit(page, KEY, "0");
  await button(page, "Review").click();
  await button(page, "Save").click();
}

test("a refused edit is taken back, and its draft can be corrected and saved", async (t) => {
  const page = await openPatiently(t);
  await saveBadValue(page);
  await see(page.getByRole("dialog"), /1 of 1 replica refused edit \d+\. It was reverted automatically/);
  await see(page.getByRole("dialog"), REASON);
  assert.equal(await store.get(KEY), "7");
  await assertAccessible(page);

  await button(page, "Cancel").click();
  assert.equal(await page.locator("textarea").inputValue(), "0");
  await page.locator("textarea").fill("9");
  await save(page);
  await see(page, "Saved 1 edit. Applied by 1 of 1 replica.");
  assert.equal(await store.get(KEY), "9");
  assert.equal(await page.getByText(REASON).count(), 0);
});

test("a deletion shows its verdict", async (t) => {
  await store.set({ "/app/retired": "1" });
  const page = await openPatiently(t, "keys/app/retired");
  await button(page, "Delete").click();
  await save(page);
  await see(page, "Applied by 1 of 1 replica.");
});

test("an undo that restores a refused value is taken back", async (t) => {
  await setAndWait("0");
  await setAndWait("8");
  const page = await openPatiently(t, `history${KEY}`);
  await button(page, "Undo…").first().click();
  await button(page, "Undo").click();
  await see(page.getByRole("dialog"), "It was reverted automatically.");
  assert.equal(await store.get(KEY), "8");
});

test("an edit behind an older bad one stays, with a warning until it is dismissed", async (t) => {
  await setAndWait("many");
  const page = await openPatiently(t);
  await edit(page, "/app/greeting", "Hi");
  await save(page);
  await see(page, /not active on 1 of 1 replica.*workers.*Edit \d+ has caused this/);
  assert.equal(await store.get("/app/greeting"), "Hi");
  await assertAccessible(page);
  await button(page, "Dismiss").click();
  await page.getByText("needs your attention").waitFor({ state: "detached" });
});

test("taking back never removes the edit of another client", async (t) => {
  const page = await openPatiently(t);
  await page.route(/\/v1\/undo/, async (route) => {
    await store.set({ [KEY]: "3" });
    await route.continue();
  });
  await saveBadValue(page);
  await see(page.getByRole("dialog"), "It was not reverted, because one of its keys has been edited again");
  assert.equal(await store.get(KEY), "3");
  await expectTexts(page.locator(".banner"), [""]);
});

test("a revert without a response is not called a success", async (t) => {
  const page = await openPatiently(t);
  await page.route(/\/v1\/undo/, (route) => route.abort());
  await saveBadValue(page);
  await see(page.getByRole("dialog"), "It may or may not have been reverted");
});

test("a missing verdict is reported, but only for settings", async (t) => {
  await store.set({ "/other": "1" });
  const page = await open(t, "keys");
  await page.route(/\/v1\/verdict/, (route) => route.abort());
  await edit(page, "/other", "2");
  await save(page);
  assert.equal(await button(page, "Dismiss").count(), 0);

  await edit(page, KEY, "9");
  await save(page);
  await see(page, "it is unknown whether the replicas have applied it");
});

test("a refused edit is taken back together with its keys outside the settings", async (t) => {
  await store.set({ "/beside": "old" });
  const page = await openPatiently(t);
  await edit(page, "/beside", "new");
  await saveBadValue(page);
  await see(page.getByRole("dialog"), "It was reverted automatically.");
  assert.deepEqual([await store.get(KEY), await store.get("/beside")], ["7", "old"]);

  await button(page, "Cancel").click();
  await page.locator("textarea").fill("9");
  await save(page);
  await see(page, "Saved 2 edits. Applied by 1 of 1 replica.");
});

test("the guard of a mirror refuses a TTL for a setting, and for its directory", async (t) => {
  const page = await open(t, "keys");
  const refusal = "a key in a guarded directory cannot have a TTL";
  await edit(page, KEY, "8");
  await page.getByLabel("TTL in seconds").fill("900");
  await button(page, "Review").click();
  await see(page, `${KEY}: ${refusal}`);
  assert.ok(await button(page, "Save").isDisabled());
  await button(page.getByRole("dialog"), "Discard").click();

  await go(page, "keys/app");
  await button(page, "Set TTL").click();
  await page.getByLabel("TTL in seconds").fill("900");
  await button(page, "Continue").click();
  await see(page, `/app: ${refusal}`);
});
