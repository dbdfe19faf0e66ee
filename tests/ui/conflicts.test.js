// Tests that neither a conflict nor a hasty click loses a draft, its TTL or its note.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { button, edit, expectTexts, go, holdChecks, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });

/** @typedef {import("./support/tab.js").Page} Page */

/**
 * Double-clicks as a person does: slowly enough for the page to change between the two clicks.
 * @param {Page} page
 * @param {import("playwright-core").Locator} control
 * @param {() => Promise<unknown>} between
 */
async function doubleClick(page, control, between) {
  await control.click();
  await between();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
}

/** @param {Page} page */
async function keepMineAndSave(page) {
  await button(page, "Keep mine").click();
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
}

test("a double click discards only one draft", async (t) => {
  const keys = ["/double/a", "/double/b", "/double/c"];
  await store.txn(keys.map((set) => ({ set, value: "stored" })));
  const page = await open(t, "keys");
  for (const key of keys) await edit(page, key, "mine");
  await button(page, "Review").click();

  const dialog = page.getByRole("dialog");
  await doubleClick(page, button(dialog, "Discard").first(), () => see(dialog, "2 keys changed"));
  await expectTexts(dialog.locator("h2"), ["Review 2 edits"]);
});

test("a double click on Keep mine leads to the review of my text", async (t) => {
  await store.set({ "/mine": "stored" });
  const page = await open(t, "keys");
  await edit(page, "/mine", "mine");
  await store.set({ "/mine": "theirs" });
  await button(page, "Review").click();

  const dialog = page.getByRole("dialog");
  await doubleClick(page, button(dialog, "Keep mine"), async () => {
    await see(dialog, "Ready to save.");
    await button(dialog, "Discard").hover();
  });
  await expectTexts(dialog.locator("del, ins"), ["theirs", "mine"]);
});

test("the TTL in the editor counts down, and applies although the key has disappeared", async (t) => {
  await store.txn([{ set: "/brief", value: "stored", ttl: 900 }]);
  const page = await open(t, "keys");
  await edit(page, "/brief", "mine");
  const shownTtl = async () => Number(await page.getByLabel("TTL in seconds").inputValue());
  const first = await shownTtl();
  await eventually(async () => assert.ok((await shownTtl()) < first));

  await store.call("PUT", "v2/keys/brief?refresh=true&prevExist=true&ttl=1");
  await see(page, "This key was deleted after you opened the editor.");
  const promised = await shownTtl();
  await button(page, "Compare").click();
  await see(page.locator(".conflict"), /TTL 1\dm/);
  await keepMineAndSave(page);
  const { ttl } = await store.node("/brief");
  assert.ok(promised > 800 && ttl <= promised && ttl > promised - 60, `${ttl} of ${promised}`);
});

test("a conflict names another client's TTL, and my permanent key wins", async (t) => {
  await store.set({ "/permanent": "same" });
  const page = await open(t, "keys");
  await edit(page, "/permanent", "mine");
  await store.txn([{ set: "/permanent", value: "same", ttl: 900 }]);
  await button(page, "Review").click();
  await see(page.locator(".conflict section").first(), /TTL none → 1\dm/);
  await see(page.locator(".conflict section").last(), /TTL .* → none/);
  await keepMineAndSave(page);
  const { value, ttl } = await store.node("/permanent");
  assert.deepEqual([value, ttl], ["mine", undefined]);
});

test("a conflict says that a key has lost its v3 lease", async (t) => {
  const { ID } = await store.call("POST", "v3/lease/grant", { TTL: 600 });
  await store.call("POST", "v3/kv/put", { key: btoa("/leased"), value: btoa("old"), lease: ID });
  const page = await open(t, "keys/leased");
  await see(page, "kept alive by a process");
  await edit(page, "/leased", "mine");
  await store.call("POST", "v3/lease/revoke", { ID });
  await button(page, "Review").click();
  await see(page.locator(".conflict"), "No longer exists");
  await see(page.locator(".conflict"), "lease removed, now permanent");
});

test("the deletion of a key with a v3 lease names it, and leaves the lease", async (t) => {
  const { ID } = await store.call("POST", "v3/lease/grant", { TTL: 600 });
  await store.call("POST", "v3/kv/put", { key: btoa("/hosts/web"), value: btoa("up"), lease: ID });
  const page = await open(t, "keys/hosts/web");
  await button(page, "Delete").click();
  await button(page, "Review").click();
  await see(page, "Registration /hosts/web (up)");
  await see(page, "The history will not record this write");
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
  assert.ok(Number((await store.call("POST", "v3/lease/timetolive", { ID })).TTL) > 0);
});

test("a rename that another client has imitated is a conflict", async (t) => {
  await store.set({ "/rr/a": "mine" });
  const page = await open(t, "keys/rr/a");
  await holdChecks(page);
  await button(page, "Rename…").click();
  await page.getByLabel("New key").fill("b");
  await button(page, "Continue").click();
  await see(page, "Ready to save.");

  await store.txn([{ remove: "/rr/a" }, { set: "/rr/b", value: "theirs" }]);
  await button(page, "Rename").click();
  await see(page.getByRole("dialog"), "/rr/b already exists.");
});

test("the review says that the history omits a key that is kept alive", async (t) => {
  await store.txn([{ set: "/session", value: "1", ttl: 900 }]);
  await store.call("PUT", "v2/keys/session?refresh=true&prevExist=true&ttl=900");
  const page = await open(t, "keys/session");
  await see(page, "Expires in");
  assert.equal(await page.getByRole("link", { name: "Show history" }).count(), 0);

  await button(page, "Delete").click();
  await button(page, "Review").click();
  await see(page, "The history will not record this write or its note.");
  await Promise.all([page.waitForResponse(/\/edits\/session/), button(page, "Save").click()]);
  await see(page, "This key does not exist");
  // Only the creation, which came before the first renewal, is an edit.
  assert.equal((await store.call("GET", "spinney/v1/edits/session")).edits.length, 1);
});

test("a note outlasts its dialog, but not its edits", async (t) => {
  await store.set({ "/noted": "1" });
  const page = await open(t, "keys");
  await edit(page, "/noted", "2");
  await button(page, "Review").click();
  await page.getByLabel("Note").fill("the reason");
  await button(page, "Cancel").click();
  await go(page, "keys");
  await button(page, "Review").click();
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
  assert.equal((await store.call("GET", "spinney/v1/edits/noted")).edits[0].note, "the reason");

  await edit(page, "/noted", "3");
  await button(page, "Review").click();
  assert.equal(await page.getByLabel("Note").inputValue(), "");
});

test("the review shows that indenting changes the lines of a value", async (t) => {
  await store.set({ "/json": '{"a":1}' });
  const page = await open(t, "keys");
  await edit(page, "/json", '{"a":2}');
  await button(page, "Indent").click();
  await button(page, "Review").click();
  await expectTexts(page.locator("dialog del"), ['{"a":1}']);
  await expectTexts(page.locator("dialog ins"), ["{", '  "a": 2', "}"]);
});

test("a conflict names the other edit, and the keyboard stays in the dialog", async (t) => {
  await store.set({ "/named/changed": "1", "/named/deleted": "1" });
  const page = await open(t, "keys");
  await edit(page, "/named/changed", "mine");
  await edit(page, "/named/deleted", "mine");
  const changed = await store.set({ "/named/changed": "2" }, "<i>urgent</i>");
  const deleted = await store.txn([{ remove: "/named/deleted" }], "unused");
  await button(page, "Review").click();
  for (const [{ index }, note] of [[changed, "<i>urgent</i>"], [deleted, "unused"]]) {
    const card = page.locator(".conflict").first();
    await see(card, new RegExp(`Edit ${index}, .* through member n1: “${note}”`));
    await button(card, "Keep mine").press("Enter");
    await page.locator("dialog .body:focus").waitFor();
  }
  await see(page, "Ready to save.");
});
