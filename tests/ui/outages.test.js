// Tests saves and open dialogs while the leader changes, a member is cut off, or the quorum is lost.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { PROGRAM, eventually, start } from "./support/cluster.js";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import { PHONE, assertAccessible, button, edit, expectTexts, go, see } from "./support/tab.js";

const { cluster, open, store } = await suite({ canPartition: true });
afterEach(() => cluster.heal());

/** @typedef {import("./support/tab.js").Page} Page */

/**
 * Runs `disturb` after the page has sent its next write, and before the server receives it.
 * @param {Page} page
 * @param {() => Promise<unknown>} disturb
 */
async function beforeNextWrite(page, disturb) {
  let isDone = false;
  await page.route(/\/v1\/review/, async (route) => {
    if (!isDone && route.request().postDataJSON().confirm) {
      isDone = true;
      await disturb();
    }
    await route.fallback();
  });
}

/**
 * Presses the dialog's last button whenever it is enabled, as a user would, until the dialog has closed.
 * @param {Page} page
 */
const insist = (page) => eventually(async () => {
  const submit = page.locator("dialog .footer button:last-child[aria-disabled=false]");
  await submit.evaluateAll((buttons) => buttons.forEach((one) => one instanceof HTMLElement && one.click()));
  assert.equal(await page.getByRole("dialog").count(), 0);
});

/**
 * Returns the values that the history has for `key`, newest first.
 * @param {string} url
 * @param {string} key
 */
async function writtenValues(url, key) {
  await client(url).node(key);
  /** @type {{edits: {changes: {after: {value: string}}[]}[]}} */
  const { edits } = await client(url).call("GET", `spinney/v1/edits${key}`);
  return edits.map(({ changes }) => changes[0].after.value);
}

test("a save is written once while the leadership moves, and while the leader dies", async (t) => {
  await store.set({ "/moving": "0" });
  const first = await cluster.leader();
  const [own, second] = [(first + 1) % 3, (first + 2) % 3];
  const url = cluster.urls[own];
  const page = await open(t, "keys", { url });

  /** @type {Promise<unknown> | undefined} */
  let transfer;
  const startTransfer = async () => {
    transfer = client(url).call("PUT", "spinney/v1/leader", { member: cluster.names[second] });
  };
  for (const [i, disturb] of [startTransfer, () => cluster.kill(second)].entries()) {
    await edit(page, "/moving", `${i + 1}`);
    await beforeNextWrite(page, disturb);
    await button(page, "Review").click();
    await see(page, "Ready to save.");
    await insist(page);
    await expectTexts(page.locator("pre"), [`${i + 1}`]);
    await transfer;
  }
  assert.deepEqual(await writtenValues(url, "/moving"), ["2", "1", "0"]);
});

test("a leader that is cut off during a save claims no success, and later shows the conflict", async (t) => {
  await store.set({ "/split": "before" });
  const own = await cluster.leader();
  const majority = client(cluster.urls[(own + 1) % 3]);
  const page = await open(t, "keys", { url: cluster.urls[own] });
  await edit(page, "/split", "mine");
  await beforeNextWrite(page, () => cluster.partition(own));
  await button(page, "Review").click();
  await button(page, "Save").click();

  const dialog = page.getByRole("dialog");
  await see(dialog, "may or may not have taken effect");
  await see(dialog, "This member has no leader");
  assert.doesNotMatch(await dialog.innerText(), /Raft|Ready to save/);
  assert.ok(await button(page, "Save").isDisabled());
  await page.locator(".banner a", { hasText: `Open ${cluster.names[(own + 1) % 3]}` }).waitFor();
  await eventually(() => majority.set({ "/split": "theirs" }, "from the majority"));

  await cluster.heal();
  await see(page.locator(".conflict"), "from the majority");
  await button(page, "Keep mine").click();
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
  assert.equal(await majority.get("/split"), "mine");
});

test("without a quorum, an open review says so, and a phone keeps room for its content", async (t) => {
  await store.set({ "/quorum": "1" });
  const page = await open(t, "keys", PHONE);
  await edit(page, "/quorum", "2");
  await button(page, "Review").click();
  await see(page, "Ready to save.");

  await Promise.all([cluster.kill(1), cluster.kill(2)]);
  await see(page.getByRole("dialog"), "This member has no leader");
  await expectTexts(page.locator("dialog .notice strong"), ["The edits cannot be checked now."]);
  assert.ok(await button(page, "Save").isDisabled());

  const overview = await open(t, "cluster", PHONE);
  await see(overview.locator("main .notice"), "n3 is unreachable");
  await see(overview.locator(".banner"), "This member has no leader.");
  assert.equal(await overview.locator("main .notice").count(), 1);
  const members = await overview.getByRole("heading", { name: "Members" }).boundingBox();
  assert.ok(members && members.y < PHONE.viewport.height, JSON.stringify(members));
  await assertAccessible(overview);

  await cluster.heal();
  await see(page, "Ready to save.");
});

test("the dialog of a release follows the waiters, the quorum and the holder", async (t) => {
  const args = ["--endpoints", cluster.urls[0], "lock", "/followed", "--ttl", "300", "--", "cat"];
  t.after(start(PROGRAM, args).kill);
  const page = await open(t, "keys");
  await go(page, "locks");
  await button(page, "Release…").click();
  await see(page, "No process is waiting for it.");
  t.after(start(PROGRAM, args).kill);
  await see(page, "The next waiting process can acquire it immediately.");

  await Promise.all([cluster.kill(1), cluster.kill(2)]);
  await see(page, "The lock cannot be released now.");
  assert.ok(await button(page, "Release lock").isDisabled());
  await cluster.heal();
  await page.getByText("The lock cannot be released now.").waitFor({ state: "detached" });

  await store.remove((await store.node("/followed")).nodes[0].key);
  await see(page.getByRole("dialog"), "no longer holds the lock");
  assert.ok(await button(page, "Release lock").isDisabled());
});
