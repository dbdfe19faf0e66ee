// Tests saving and undoing edits: the review, conflicts, the history, and reverts.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { button, create, edit, expectTexts, go, holdChecks, row, save, see } from "./support/tab.js";

const { cluster, open, store } = await suite();

test("several edits are reviewed, and written as one transaction with a note", async (t) => {
  await store.set({ "/many/port": "80", "/many/old/a": "1", "/many/lease": "x" });
  const page = await open(t, "keys/many");
  await edit(page, "/many/port", "8080");
  await create(page, "/many", "db/url");
  await page.locator("textarea").fill("postgres://db");
  await create(page, "/many", "empty/");
  await see(page, "This directory will be created");
  await go(page, "keys/many/old");
  await button(page, "Delete").click();
  await go(page, "keys/many/port");
  assert.equal(await page.locator("textarea").inputValue(), "8080");

  await button(page, "Review").click();
  await see(page, "This deletes 1 key.");
  await see(page, "1 key created, 1 key changed, 1 key deleted");
  await expectTexts(page.locator("dialog del"), ["80"]);
  await expectTexts(page.locator("dialog ins"), ["postgres://db", "8080"]);
  assert.equal(await store.get("/many/port"), "80");
  await page.getByLabel("Note").fill("move the port");
  await button(page, "Save").click();
  await see(page, "Saved 4 edits");

  const { edits } = await store.call("GET", "spinney/v1/history/many?edits=true&recursive=true");
  assert.deepEqual([edits[0].note, edits[0].changes.length], ["move the port", 4]);
  assert.deepEqual([await store.get("/many/port"), await store.node("/many/old")], ["8080", undefined]);
  assert.equal((await store.node("/many/empty")).dir, true);
});

test("a TTL is set, stays during an edit of the value, and is removed", async (t) => {
  await store.set({ "/ttl": "a" });
  const page = await open(t, "keys/ttl");
  await button(page, "Edit").click();
  await page.getByLabel("TTL in seconds").fill("soon");
  await see(page, "The TTL must be a whole number of seconds");
  await page.getByLabel("TTL in seconds").fill("5000");
  await save(page);
  await see(page, "Expires in");

  await edit(page, "/ttl", "b");
  await save(page);
  await expectTexts(page.locator("pre"), ["b"]);
  const { ttl } = await store.node("/ttl");
  assert.ok(ttl > 4000 && ttl < 5100, `${ttl}`);

  await button(page, "Edit").click();
  await page.getByLabel("TTL in seconds").fill("");
  await save(page);
  assert.equal((await store.node("/ttl")).ttl, undefined);
});

test("of two tabs that edit one key, the second sees both versions and keeps its text", async (t) => {
  await store.set({ "/both/key": "base", "/both/other": "1" });
  const first = await open(t, "keys/both", { url: cluster.urls[1] });
  const second = await open(t, "keys/both");
  await edit(first, "/both/key", "from the first");
  await edit(second, "/both/other", "2");
  await edit(second, "/both/key", "from the second");
  await holdChecks(second);
  await button(second, "Review").click();
  await see(second, "Ready to save.");
  await save(first);

  await button(second, "Save").click();
  await expectTexts(second.locator(".conflict ins"), ["from the first", "from the second"]);
  assert.deepEqual([await store.get("/both/key"), await store.get("/both/other")], ["from the first", "1"]);
  await button(second, "Cancel").click();
  assert.equal(await second.locator("textarea").inputValue(), "from the second");

  await button(second, "Review").click();
  await button(second, "Keep mine").click();
  await button(second, "Save").click();
  await expectTexts(first.locator("pre"), ["from the second"]);
  assert.equal(await store.get("/both/other"), "2");
});

test("text that is typed during a slow save is kept, and an untouched editor is not", async (t) => {
  await store.set({ "/slow/a": "1", "/slow/b": "1" });
  const page = await open(t, "keys/slow/b");
  await button(page, "Edit").click();
  await edit(page, "/slow/a", "2");
  await button(page, "Review").click();
  await see(page, "Ready to save.");
  /** @type {import("playwright-core").Route[]} */
  const held = [];
  await page.route(/\/v1\/review/, (route) =>
    (route.request().postDataJSON().confirm ? held.push(route) : route.fallback()));
  await button(page, "Save").click();
  await button(page, "Cancel").click();
  await page.locator("textarea").fill("3");
  await eventually(() => held[0].continue());
  await see(page, "Saved 1 edit");
  assert.deepEqual([await store.get("/slow/a"), await page.locator("textarea").inputValue()], ["2", "3"]);
  await go(page, "keys/slow/./b");
  await expectTexts(page.locator("pre"), ["1"]);
});

test("a new key and a deleted directory overwrite no edit of another client", async (t) => {
  await store.set({ "/race/dir/a": "1" });
  const page = await open(t, "keys/race/dir");
  await button(page, "Delete").click();
  await create(page, "/race", "new");
  await page.locator("textarea").fill("mine");
  await store.set({ "/race/dir/b": "2", "/race/new": "theirs" });

  await button(page, "Review").click();
  await see(page, "2 keys have changed since you started editing.");
  await button(page.locator("dialog [data-key='/race/dir']"), "Keep theirs").click();
  await see(page, "1 key has changed since you started editing.");
  await button(page, "Keep theirs").click();
  await expectTexts(page.locator("pre"), ["theirs"]);
  assert.equal(await store.get("/race/dir/b"), "2");
});

test("the history has time, author, note and difference, and a revert has a preview", async (t) => {
  await store.set({ "/undo/a": "one", "/undo/sub/b": "kept" }, "first");
  await store.txn([{ set: "/undo/a", value: "two" }, { remove: "/undo/sub", recursive: true }], "second");
  const page = await open(t, "history/undo");
  await expectTexts(page.locator(".timeline h2"), ["second", "first"]);
  const newest = page.locator(".timeline li").first();
  await expectTexts(newest.locator("del, ins"), ["one", "two"]);
  await see(newest, "member n1");
  const time = Date.parse((await newest.locator("time").getAttribute("datetime")) ?? "");
  assert.ok(Math.abs(time - Date.now()) < 600_000);

  await holdChecks(page);
  await button(newest, "Revert to before…").click();
  await see(page, "Revert /undo to before");
  await see(page.locator("dialog ins"), "kept");
  assert.equal(await store.get("/undo/a"), "two");

  // Another client writes after the preview was made, so the revert must fail and show a new preview.
  await store.set({ "/undo/late": "three" });
  await button(page, "Revert").click();
  await see(page, "The keys have changed since the last review.");
  await see(page, "This also undoes later changes of 1 key.");
  await see(page.locator("dialog .change").first(), "three");
  assert.equal(await store.get("/undo/late"), "three");

  await page.getByLabel("Note").fill("back & forth");
  await button(page, "Revert").click();
  await expectTexts(page.locator(".timeline h2"), ["back & forth", "No note", "second", "first"]);
  const values = await Promise.all(["a", "sub/b", "late"].map((name) => store.get(`/undo/${name}`)));
  assert.deepEqual(values, ["one", "kept", undefined]);
});

test("unsaved keys and their directories are listed, and get further keys", async (t) => {
  await store.set({ "/drafted/stored": "1" });
  const page = await open(t, "keys/drafted");
  await create(page, "/drafted", "db/url");
  await page.locator("textarea").fill("postgres://db");
  await create(page, "/drafted", "empty/");
  await see(page, "This directory will be created");
  await create(page, "/drafted/empty", "first");
  await page.locator("textarea").fill("1");

  await go(page, "keys/drafted");
  await expectTexts(page.locator("main .label"), ["db", "empty", "stored"]);
  const inTree = page.locator(".tree [data-key^='/drafted/'] .label");
  await expectTexts(inTree, ["db", "url", "empty", "first", "stored"]);
  await go(page, "keys/drafted/db");
  await see(row(page, "/drafted/db/url"), "postgres://db");
  await save(page);
  assert.equal(await store.get("/drafted/empty/first"), "1");
});

test("a new key cannot have the name of an existing one, which shows a space at its end", async (t) => {
  await store.set({ "/taken/port ": "80" });
  const page = await open(t, "keys/taken");
  await see(page.locator("main"), "port␣");
  await create(page, "/taken", "port ");
  await see(page, "This key already exists.");
});

test("a revert takes a key with a TTL for a part of its transaction", async (t) => {
  await store.txn(["a", "b"].map((name) => ({ set: `/mixed/${name}`, value: "1" })), "first");
  const session = { set: "/mixed/session", value: "2", ttl: 600 };
  await store.txn([{ set: "/mixed/a", value: "2" }, session, { set: "/mixed/b", value: "2" }], "second");
  const page = await open(t, "history/mixed");
  await button(page, "Revert to before…").first().click();
  await see(page, "2 keys changed, 1 key deleted");
  assert.doesNotMatch(await page.getByRole("dialog").innerText(), /later/);
});

test("the history is paged, and restores a deleted key", async (t) => {
  for (let i = 1; i <= 16; i += 1) await store.set({ "/gone": `v${i}` });
  await store.remove("/gone");
  const page = await open(t, "keys/gone");
  await page.getByRole("link", { name: "its history" }).click();
  await button(page, "Older").click();
  await expectTexts(page.locator("ins"), ["v2", "v1"]);
  await button(page, "Newer").click();
  await see(page, "deleted");
  await button(page, "Undo…").first().click();
  await button(page, "Undo").click();
  await see(page, "was undone.");
  assert.equal(await store.get("/gone"), "v16");
});

test("Back returns to the page of the history from which a key was opened", async (t) => {
  for (let i = 1; i <= 16; i += 1) await store.set({ "/paged/key": `v${i}` });
  const page = await open(t, "history/paged");
  await button(page, "Older").click();
  await expectTexts(page.locator("ins"), ["v1"]);
  await page.locator(".change").getByRole("link").click();
  await expectTexts(page.locator("pre"), ["v16"]);
  await page.goBack();
  await expectTexts(page.locator("ins"), ["v1"]);
});

test("a revert of a creation removes the directories that came with the key, and no others", async (t) => {
  await store.call("PUT", "v2/keys/older?dir=true");
  await store.set({ "/older/db/main/url": "1", "/newer/url": "1" });
  await store.set({ "/newer/other": "1" });
  const page = await open(t, "keys");
  for (const key of ["/older/db/main/url", "/newer/url"]) {
    await go(page, `history${key}`);
    await button(page, "Revert to before…").click();
    await button(page, "Revert").click();
    await see(page, `Reverted ${key}.`);
  }
  assert.deepEqual([(await store.node("/older")).dir, await store.node("/older/db")], [true, undefined]);
  assert.equal(await store.get("/newer/other"), "1");
});

test("the deletion of a directory replaces earlier edits in it, and names later ones", async (t) => {
  await store.set({ "/doomed/a": "1", "/doomed/b": "1" });
  const page = await open(t, "keys");
  await edit(page, "/doomed/a", "2");
  await go(page, "keys/doomed");
  await button(page, "Delete").click();
  await see(page, "This replaces 1 unsaved edit in it.");
  await button(page, "Discard").click();
  await go(page, "keys/doomed/a");
  assert.equal(await page.locator("textarea").inputValue(), "2");

  await go(page, "keys/doomed");
  await button(page, "Delete").click();
  await edit(page, "/doomed/b", "3");
  await see(page, "/doomed will be deleted when you save.");
  await go(page, "keys/doomed");
  await see(page, "It will then be created again, with the 1 key edited since.");
  await button(page, "Review").click();
  await see(page, "/doomed/b is written after /doomed is deleted.");
  await button(page.locator("dialog [data-key='/doomed/b']"), "Discard").click();
  await button(page, "Save").click();
  await see(page, "Saved 1 edit.");
  assert.deepEqual([await store.node("/doomed"), await page.locator(".unsaved").count()], [undefined, 0]);
});

test("a key in _spinney can be discarded, saved and edited like any other", async (t) => {
  const page = await open(t, "keys");
  await create(page, "/", "_spinney/x");
  await button(page, "Review").click();
  await see(page, "Ready to save.");
  await button(page.getByRole("dialog"), "Discard").click();
  await page.locator(".unsaved").waitFor({ state: "detached" });

  await button(page, "Create key").click();
  await page.locator("textarea").fill("1");
  await save(page);
  await expectTexts(page.locator("h1"), ["All keys/_spinney/x"]);
  await edit(page, "/_spinney/x", "2");
  await save(page);
  assert.equal(await store.get("/_spinney/x"), "2");
});
