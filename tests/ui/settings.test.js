// Tests typed settings, guards and secrets, using the programs in `examples/`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, example, freePort, start } from "./support/cluster.js";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import {
  assertAccessible, button, create, edit, expectTexts, go, rename, row, save, see,
} from "./support/tab.js";

// The short TTLs in `examples/service` require a short election timeout. That is safe even on a busy machine,
// because a single member cannot lose an election.
const { cluster, open, store } = await suite({ members: 1, electionMs: 300 });

/**
 * Starts `examples/settings`, which runs its own store with a guard, and serves the page. Returns its URL,
 * and a client of its store.
 * @param {import("node:test").TestContext} t
 * @param {Record<string, string>} [variables]
 */
async function startSettings(t, variables) {
  const address = `127.0.0.1:${await freePort()}`;
  t.after(start(example("settings"), [address], variables).kill);

  const url = `http://${address}`;
  const own = client(url);
  await eventually(() => own.set({ "/app/limits/free": "100" }));
  return { url, own };
}

test("a replica that refuses an edit is shown with its reason", async (t) => {
  const page = await open(t, "settings");
  await see(page, "No settings here");
  const { index: good } = await store.set({ "/app/workers": "7" });
  t.after(start(example("service"), [], { SPINNEY_STORE: cluster.urls[0] }).kill);
  await see(page, "1 mirror of n1");
  await see(page, "up to date");
  await store.set({ "/app/greeting": "Hello" });
  await expectTexts(row(page, "/app/greeting").locator(".badge"), ["store"]);
  await see(page, "up to date");

  const { index: bad } = await store.set({ "/app/workers": "0" });
  await see(page, `refuses edit ${bad}`);
  await see(page, "at least one worker is needed");
  const active = Number(await page.locator("[data-title='At index']").innerText());
  assert.ok(good <= active && active < bad, `${active}`);
  await assertAccessible(page);
});

test("settings have origins, and unknown keys the nearest name", async (t) => {
  const { url, own } = await startSettings(t, { APP__GREETING: "Hi" });
  await own.set({ "/app/greting": "Hello" });
  const page = await open(t, "settings/app/limits", { url });
  await expectTexts(row(page, "/app/greeting").locator(".badge"), ["environment"]);
  await expectTexts(row(page, "/app/limits/free").locator(".badge"), ["store"]);
  await see(row(page, "/app/greting"), "Did you mean /app/greeting?");
});

test("a guard refuses an edit in the dry run, and the text stays", async (t) => {
  const { url, own } = await startSettings(t);
  const page = await open(t, "keys", { url });
  await edit(page, "/app/limits/free", "0");
  await button(page, "Review").click();
  await see(page, 'the limit 0 stops all clients of the kind "free"');
  assert.ok(await button(page, "Save").isDisabled());
  await page.getByLabel("Note").press("Enter");
  await button(page, "Cancel").click();
  assert.equal(await page.locator("textarea").inputValue(), "0");
  assert.equal(await own.get("/app/limits/free"), "100");

  await page.locator("textarea").fill("5");
  await save(page);
  assert.equal(await own.get("/app/limits/free"), "5");
});

test("a secret is masked in each view until it is asked for", async (t) => {
  const { url, own } = await startSettings(t);
  await own.set({ "/app/token": "hunter2" });
  const node = () => own.call("GET", "spinney/v1/nodes/app/token");
  await eventually(async () => assert.ok((await node()).node.secret));
  const page = await open(t, "keys", { url });
  for (const route of ["keys/app", "search?q=token", "history/app", "keys/app/token"]) {
    await go(page, route);
    await page.getByLabel("Hidden secret").waitFor();
    assert.doesNotMatch(await page.content(), /hunter2/);
  }
  await button(page, "Reveal").click();
  await expectTexts(page.locator("pre"), ["hunter2"]);
  await edit(page, "/app/token", "hunter3");
  await button(page, "Review").click();
  await button(page.getByRole("dialog"), "Reveal").click();
  await expectTexts(page.locator("del, ins"), ["hunter2", "hunter3"]);
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");

  await go(page, "history/app/token");
  await button(page, "Undo…").first().click();
  await page.getByRole("dialog").getByLabel("Hidden secret").waitFor();
  assert.doesNotMatch(await page.content(), /hunter/);
});

test("an unsaved secret is masked, if it is new or has lost its key, also without a server", async (t) => {
  const { url, own } = await startSettings(t);
  const page = await open(t, "keys", { url });
  async function assertMasked() {
    await go(page, "keys/app");
    await row(page, "/app/token").getByLabel("Hidden secret").waitFor();
    await page.route(/\/v1\/review/, (route) => route.abort());
    await button(page, "Review").click();
    await see(page, "The edits cannot be checked now.");
    await page.getByRole("dialog").getByLabel("Hidden secret").waitFor();
    assert.doesNotMatch(await page.content(), /hunter/);
    await button(page, "Cancel").click();
    await page.unroute(/\/v1\/review/);
  }

  await create(page, "/app", "token");
  await page.locator("textarea").fill("hunter2");
  await assertMasked();
  await save(page);

  await go(page, "keys/app/token");
  await button(page, "Reveal").click();
  await edit(page, "/app/token", "hunter3");
  await own.remove("/app/token");
  await button(page, "Review").click();
  await button(page, "Keep mine").click();
  await button(page, "Cancel").click();
  await assertMasked();
});

test("a renamed secret stays one when Keep mine brings it back", async (t) => {
  const { url, own } = await startSettings(t);
  await own.set({ "/app/token": "hunter2" });
  const page = await open(t, "keys", { url });
  await rename(page, "/app/token", "/moved");
  await button(page, "Rename").click();
  await see(page, "Renamed");
  await button(page, "Reveal").click();
  await edit(page, "/moved", "hunter3");
  await own.remove("/moved");
  await go(page, "keys");
  await button(page, "Review").click();
  await button(page, "Keep mine").click();
  await see(page, "Ready to save.");
  assert.doesNotMatch(await page.content(), /hunter/);
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
  assert.ok((await own.call("GET", "spinney/v1/nodes/moved")).node.secret);
});
