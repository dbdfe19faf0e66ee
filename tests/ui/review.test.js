// Tests that the review tells the whole truth before a write.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PROGRAM, eventually, start } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, holdChecks, see } from "./support/tab.js";

// With these limits, a directory of 100 KB exceeds a transaction, and one of 600 KB exceeds the history.
const flags = ["--transaction-bytes", "65536", "--history-bytes", "2000000"];
const { cluster, open, store } = await suite({ flags });

/** @typedef {import("./support/tab.js").Page} Page */

/**
 * Writes `count` values of 1,000 bytes into two subdirectories of `dir`.
 * @param {string} dir
 * @param {number} count A multiple of 50.
 */
async function fill(dir, count) {
  for (let first = 0; first < count; first += 50) {
    const keys = Array.from({ length: 50 }, (_, i) => `${dir}/${i % 2}/${first + i}`);
    await store.txn(keys.map((set) => ({ set, value: "x".repeat(1000) })));
  }
}

/**
 * @param {Page} page
 * @param {string} key
 */
async function reviewDeletion(page, key) {
  await go(page, `keys${key}`);
  await button(page, "Delete").click();
  await button(page, "Review").click();
}

/**
 * Lets the next write reach the server, but drops its response.
 * @param {Page} page
 */
async function saveAndLoseResponse(page) {
  await holdChecks(page, { loseResponse: true });
  await button(page, "Review").click();
  await see(page, "Ready to save.");
  await button(page, "Save").click();
  await see(page, "These changes are already saved.");
}

/**
 * Drops the response to the next write, and keeps the page from finding out what has become of it until the
 * user tries again.
 * @param {Page} page
 * @param {() => Promise<unknown>} confirm Opens a review and confirms it.
 */
async function loseResponseUnnoticed(page, confirm) {
  let writes = 0;
  await page.route(/\/v1\/review/, async (route) => {
    const isWrite = Boolean(route.request().postDataJSON().confirm);
    if (isWrite) writes += 1;
    if (writes !== 1) return route.fallback();
    if (!isWrite) return undefined;

    await route.fetch();
    return route.abort();
  });
  await confirm();
  await see(page, "may or may not have taken effect");
  assert.equal(await page.getByText("Ready to save.").count(), 0);
}

/** @param {Page} page */
async function reviewAndSave(page) {
  await button(page, "Review").click();
  await button(page, "Save").click();
}

test("a deletion counts all keys, names what ends, and is saved amid heartbeats", async (t) => {
  await fill("/all", 50);
  const lock = ["lock", "/all/job", "--ttl", "120", "--", "cat"];
  const holder = start(PROGRAM, ["--endpoints", cluster.urls[0], ...lock]);
  t.after(() => holder.kill());
  await eventually(async () => assert.ok((await store.node("/all/job")).nodes));
  await store.txn([{ set: "/all/web", value: "<b>host</b>", ttl: 600 }]);
  const renew = () => store.call("PUT", "v2/keys/all/web?refresh=true&prevExist=true&ttl=600");
  await renew();

  const page = await open(t, "keys");
  await reviewDeletion(page, "/all");
  await see(page, "This deletes 52 keys.");
  await see(page, "Lock /all/job");
  await see(page, "Registration /all/web (<b>host</b>)");
  await expectTexts(page.locator("dialog .danger"), ["Save"]);

  // Only the button confirms a dangerous write.
  await page.getByLabel("Note").press("Enter");
  await assertAccessible(page);
  assert.ok(await store.node("/all/web"));

  // The heartbeats go on without a pause until the key is gone.
  const heartbeats = assert.rejects(async () => {
    for (let i = 0; i < 10_000; i += 1) await renew();
  }, /Key not found/);
  await button(page, "Save").click();
  await see(page, "Saved 1 edit.");
  await heartbeats;
});

test("a deletion that the history cannot keep gets a warning", async (t) => {
  await fill("/huge", 600);
  const page = await open(t, "keys");
  await reviewDeletion(page, "/huge");
  await see(page, "This is too large for the history");
});

test("a directory that exceeds a transaction is restored, after a warning of later keys", async (t) => {
  await fill("/large", 100);
  await store.remove("/large");
  await store.set({ "/large/state": "fresh" }, "the later one");
  const page = await open(t, "history/large", { url: cluster.urls[1] });
  await see(page, "the later one");
  await button(page, "Revert to before…").nth(1).click();

  const dialog = page.getByRole("dialog");
  await see(dialog, "This also undoes later changes of 1 key.");
  await see(dialog.locator(".change").first(), "fresh");
  await see(dialog, "This is written in 2 transactions");
  await button(dialog, "Next page").click();
  await see(dialog, "21–40 of 103 changes");
  await button(dialog, "Revert").click();
  await see(page, "Reverted /large.");
  assert.equal((await store.node("/large/1")).nodes.length, 50);
});

test("a rename is undone from the history of the new name, and later edits stay", async (t) => {
  await store.set({ "/team/port": "80", "/other/x": "old" });
  await store.txn([{ set: "/crew/port", value: "80" }, { remove: "/team", recursive: true }]);
  await store.set({ "/other/x": "new", "/other/y": "new" });
  const page = await open(t, "history/crew");
  await button(page, "Revert to before…").click();
  await see(page, "This undoes only part of the edit.");
  await button(page, "Cancel").click();

  await button(page, "Undo…").click();
  await button(page, "Undo").click();
  await see(page, "was undone.");
  const values = await Promise.all(["/team/port", "/other/x", "/other/y"].map(store.get));
  assert.deepEqual([values, await store.node("/crew")], [["80", "new", "new"], undefined]);
});

test("an undo is refused after a later edit of its key, and the root is never reverted", async (t) => {
  await store.set({ "/p1/a": "1", "/p2/a": "1" }, "in two places");
  await store.set({ "/p2/a": "2" });
  const page = await open(t, "history");
  await button(page.getByRole("listitem").filter({ hasText: "in two places" }), "Undo…").click();
  await see(page, "/p2/a has changed since this edit.");
  assert.ok(await button(page, "Undo").isDisabled());
  assert.equal(await button(page, "Revert to before…").count(), 0);

  // A link in a dialog closes it.
  await page.getByRole("dialog").getByRole("link").click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await expectTexts(page.locator("h1"), ["History/p2/a"]);
});

test("an edited key still ends with its v3 lease", async (t) => {
  const { ID } = await store.call("POST", "v3/lease/grant", { TTL: 600 });
  await store.call("POST", "v3/kv/put", { key: btoa("/leased"), value: btoa("old"), lease: ID });
  const page = await open(t, "keys");
  await edit(page, "/leased", "new");
  await button(page, "Review").click();
  await see(page.getByRole("dialog"), "keeps its lease");
  await button(page, "Save").click();
  await see(page, "Saved 1 edit.");
  assert.equal(await store.get("/leased"), "new");

  await store.call("POST", "v3/lease/revoke", { ID });
  assert.equal(await store.get("/leased"), undefined);
});

test("broken JSON and YAML do not pass in green", async (t) => {
  await store.set({ "/syntax/a": '{"port": 80}', "/syntax/b.yaml": "ports: [80]\n" });
  const page = await open(t, "keys");
  await edit(page, "/syntax/a", '{"port": 80');
  await edit(page, "/syntax/b.yaml", "ports: [80\n");
  await button(page, "Review").click();
  await see(page.getByRole("dialog"), "no longer valid JSON");
  await see(page.getByRole("dialog"), "no longer valid YAML");
  assert.equal(await page.locator("dialog .notice.good, dialog .primary").count(), 0);
});

test("a save whose response was lost is not denied at the next try", async (t) => {
  await store.set({ "/lost": "1" });
  const page = await open(t, "keys");
  await edit(page, "/lost", "2");
  await loseResponseUnnoticed(page, () => reviewAndSave(page));
  await button(page, "Save").click();
  await see(page, "Saved 1 edit. The changes had already been written.");
  await expectTexts(page.locator("pre"), ["2"]);

  // The open dialog finds out by itself, and so does the next one.
  await edit(page, "/lost", "3");
  await saveAndLoseResponse(page);
  assert.equal(await page.getByText("may or may not").count(), 0);
  await button(page, "Cancel").click();
  await button(page, "Review").click();
  await button(page, "Done").click();
  await expectTexts(page.locator("pre"), ["3"]);

  // If another client has overwritten the key since, the page cannot know.
  await edit(page, "/lost", "4");
  await loseResponseUnnoticed(page, () => reviewAndSave(page));
  await store.set({ "/lost": "5" });
  await button(page, "Save").click();
  await see(page, "Your last attempt may have been written.");
  assert.equal((await store.call("GET", "spinney/v1/edits/lost")).edits.length, 5);

  // That attempt explains no later conflict, not even on the same key.
  await button(page, "Keep theirs").click();
  await edit(page, "/lost", "6");
  await store.set({ "/lost": "7" });
  await button(page, "Review").click();
  await page.locator(".conflict").waitFor();
  assert.equal(await page.getByText("may be your own").count(), 0);
});

test("an undo whose response was lost is not taken for another client's change", async (t) => {
  await store.set({ "/again/a": "1", "/again/dir/b": "1" });
  const operations = [{ set: "/again/a", value: "2" }, { set: "/again/new/c", value: "2" }];
  await store.txn([...operations, { remove: "/again/dir", recursive: true }], "to be undone");
  const page = await open(t, "history/again");
  const undo = button(page.getByRole("listitem").filter({ hasText: "to be undone" }), "Undo…");
  await loseResponseUnnoticed(page, async () => {
    await undo.click();
    await button(page, "Undo").click();
  });
  await button(page, "Undo").click();
  await see(page, "was undone. The changes had already been written.");

  await undo.click();
  await see(page, "There is nothing to undo.");
  await store.set({ "/again/dir/b": "3" }, "really changed");
  await see(page.getByRole("dialog"), "has changed since this edit.");
});

test("random edits, deletions and reverts change exactly the keys that the dialog shows", async (t) => {
  let seed = Number(process.env.SPINNEY_SEED ?? 0) + 1;
  /** @param {number} bound */
  function below(bound) {
    seed = (seed * 48_271) % 2_147_483_647;
    return seed % bound;
  }

  /** @returns {Promise<Map<string, string>>} */
  async function files() {
    /** @type {{matches: {key: string, value: string}[]}} */
    const { matches } = await store.call("GET", "spinney/v1/search/dice?q=value");
    return new Map(matches.map(({ key, value }) => [key, value]));
  }

  const page = await open(t, "keys");
  for (let round = 0; round < 9; round += 1) {
    const dir = `/dice/${below(2)}`;
    const key = `${dir}/${below(3)}`;
    await store.set({ [key]: `value ${round}`, [`/dice/2/${below(3)}`]: `value ${round}` }, `round ${round}`);
    await go(page, "history/dice");
    await see(page, `round ${round}`);

    if (round % 3 === 0) {
      await edit(page, key, `edited value ${round}`);
      await button(page, "Review").click();
    } else if (round % 3 === 1) {
      await reviewDeletion(page, below(2) === 0 ? dir : key);
    } else {
      const entry = page.getByRole("listitem").filter({ hasText: `round ${1 + below(round)}` });
      await button(entry, "Revert to before…").click();
    }

    // Apply what the cards say to a copy of the store.
    await page.locator("dialog .totals").waitFor();
    const expected = await files();
    for (const card of await page.locator("dialog .change").all()) {
      const shown = (await card.getAttribute("data-key")) ?? "";
      const [value] = await card.locator("ins").allTextContents();
      if (value) expected.set(shown, value);
      if ((await card.locator(".badge").first().innerText()) !== "deleted") continue;

      for (const other of expected.keys()) {
        if (`${other}/`.startsWith(`${shown}/`)) expected.delete(other);
      }
    }

    await page.locator("dialog .footer button").last().click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.deepEqual(await files(), expected, `round ${round}`);
  }
});
