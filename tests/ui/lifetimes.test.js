// Tests that the review says when a key will expire, also if that is decided by a directory above it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, create, edit, holdChecks, rename, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });

/** @param {string} dir */
const mkdirWithTtl = (dir, ttl = 900) => store.call("PUT", `v2/keys${dir}?dir=true&ttl=${ttl}`);

/**
 * @param {string} dir
 * @param {number} ttl
 */
const setTtl = (dir, ttl) => store.call("PUT", `v2/keys${dir}?dir=true&prevExist=true&ttl=${ttl}`);

/** @param {string} dir */
async function expire(dir) {
  await setTtl(dir, 1);
  await eventually(async () => assert.equal(await store.node(dir), undefined));
}

test("a key that is created in or renamed into a directory with a TTL is said to expire", async (t) => {
  await mkdirWithTtl("/into");
  await store.set({ "/permanent": "1" });
  const page = await open(t, "keys");
  const dialog = page.getByRole("dialog");
  await rename(page, "/permanent", "/into/deep/moved");
  await see(dialog, /What you write in \/into will expire in 1\dm/);
  await see(dialog.locator("[data-key='/into/deep/moved']"), /Expires with \/into in 1\dm/);
  assert.equal(await dialog.getByText("Ready to save.").count(), 0);
  await assertAccessible(page);
  await button(page, "Cancel").click();

  await create(page, "/into", "new");
  await button(page, "Review").click();
  await see(dialog, "What you write in /into will expire");
});

test("a rename out of such a directory says so, and one that changes no lifetime is ready", async (t) => {
  await mkdirWithTtl("/out");
  await store.set({ "/out/key": "1" });
  const page = await open(t, "keys");
  const dialog = page.getByRole("dialog");
  await rename(page, "/out/key", "/freed");
  await see(dialog, "What you write will not expire with /out.");
  await see(dialog.locator("[data-key='/freed']"), "Will not expire with /out, and is permanent.");

  for (const [from, to, dir] of [["/out/key", "/out/other", "/out"], ["/out", "/whole", "/whole"]]) {
    await button(page, "Cancel").click();
    await rename(page, from, to);
    await see(dialog, "Ready to save.");
    await see(dialog, `Expires with ${dir} in`);
  }
});

test("a TTL that the directory gets after the review is not accepted unseen", async (t) => {
  await store.set({ "/sudden/old": "1" });
  const page = await open(t, "keys");
  await create(page, "/sudden", "new");
  await holdChecks(page);
  await button(page, "Review").click();
  await see(page, "Ready to save.");
  await setTtl("/sudden", 900);
  await button(page, "Save").click();
  await see(page, "What you write in /sudden will expire");
  assert.equal(await store.node("/sudden/new"), undefined);
});

test("edits whose directory has expired are said to become permanent", async (t) => {
  await mkdirWithTtl("/gone");
  await store.set({ "/gone/old": "1" });
  const page = await open(t, "keys");
  await create(page, "/gone", "new");
  await edit(page, "/gone/old", "2");
  await expire("/gone");

  await button(page, "Review").click();
  await see(page.locator(".conflict"), "A TTL ran out");
  await button(page, "Keep mine").click();
  await see(page, "What you write will not expire with /gone.");
  for (const key of ["/gone/new", "/gone/old"]) {
    await see(page.locator(`dialog [data-key='${key}']`), "Will not expire with /gone, and is permanent.");
  }
});

test("an open review counts down, and notices that its key has expired", async (t) => {
  await store.txn([{ set: "/ticking", value: "1", ttl: 900 }]);
  const page = await open(t, "keys");
  await edit(page, "/ticking", "2");
  await button(page, "Review").click();
  const badge = page.locator("dialog .badge", { hasText: "TTL" });
  const first = await badge.innerText();
  await eventually(async () => assert.notEqual(await badge.innerText(), first));

  await store.call("PUT", "v2/keys/ticking?refresh=true&prevExist=true&ttl=1");
  await see(page.locator(".conflict"), "No longer exists");
  assert.ok(await button(page, "Save").isDisabled());
});

test("an open review never swaps its changes under the button that confirms them", async (t) => {
  await store.set({ "/swap/a": "1" });
  const page = await open(t, "keys");
  await rename(page, "/swap", "/swapped");
  await see(page, "1 key created");
  await store.set({ "/swap/b": "2" });
  await see(page, "The keys have changed since this review.");
  await button(page, "Review again").click();
  await see(page, "2 keys created");
  assert.equal(await store.node("/swapped"), undefined);
});
