// Tests settings, verdicts and secrets as a user who is limited to `/app/*`, against real replicas.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually, example, freePort, start } from "./support/cluster.js";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import { button, edit, expectTexts, go, logIn, row, save, see } from "./support/tab.js";

// The short TTLs in `examples/service` require a short election timeout.
const { cluster, open, store } = await suite({ members: 1, electionMs: 300 });

/**
 * Enables authentication, with the user `anna`.
 * @param {import("./support/store.js").Client} admin
 */
async function restrict(admin) {
  await admin.set({ "/private": "classified" });
  await admin.addUser("anna", ["/app/*"], ["/app/*"]);
  await admin.enableAuth();
}

test("the user sees the replicas, and an edit is applied, or refused and taken back", async (t) => {
  await store.set({ "/app/workers": "7" });
  await store.addUser("service", ["/*"], ["/*"]);
  await restrict(store);
  const root = client(cluster.urls[0], "root:secret");
  const variables = { SPINNEY_STORE: `${cluster.urls[0]}?user=service`, SPINNEY_STORE_PASSWORD: "secret" };
  t.after(start(example("service"), [], variables).kill);

  const page = await open(t, "settings");
  await logIn(page, "anna");
  await see(page, "1 mirror of n1");
  await see(page, "up to date");
  await expectTexts(row(page, "/app/workers").locator(".badge"), ["store"]);

  // On a busy machine, the page could otherwise report that the replica did not answer.
  await page.route(/\/v1\/verdict(?!.*wait=false)/, async (route) => {
    const path = route.request().url().slice(cluster.urls[0].length + 1);
    await eventually(async () => assert.ok((await root.call("GET", path)).verdicts[0].is_final));
    await route.continue();
  });

  await edit(page, "/app/workers", "0");
  await button(page, "Review").click();
  await button(page, "Save").click();
  await see(page.getByRole("dialog"), /1 of 1 replica refused edit \d+\. It was reverted automatically/);
  await see(page.getByRole("dialog"), "at least one worker is needed");
  assert.equal(await root.get("/app/workers"), "7");

  await button(page, "Cancel").click();
  await page.locator("textarea").fill("9");
  await save(page);
  await see(page, "Saved 1 edit. Applied by 1 of 1 replica.");

  await go(page, "history/app");
  await button(page, "Undo…").first().click();
  await button(page, "Undo").click();
  await see(page, "was undone. Applied by 1 of 1 replica.");
  assert.equal(await root.get("/app/workers"), "7");
  assert.doesNotMatch(await page.content(), /classified|private/);
});

test("a secret stays masked for the user in every view, in a conflict and in a copy", async (t) => {
  const address = `127.0.0.1:${await freePort()}`;
  t.after(start(example("settings"), [address]).kill);
  const url = `http://${address}`;
  const own = client(url);
  await eventually(() => own.set({ "/app/token": "hunter2" }));
  await eventually(async () => assert.ok((await own.call("GET", "spinney/v1/nodes/app/token")).node.secret));
  await restrict(own);

  const page = await open(t, "search?q=hunter", { url });
  await logIn(page, "anna");
  await see(page, "Nothing found");
  for (const route of ["keys/app", "search?q=token", "history", "keys/app/token"]) {
    await go(page, route);
    await page.getByLabel("Hidden secret").waitFor();
    assert.doesNotMatch(await page.content(), /hunter/);
  }

  await button(page, "Copy to…").click();
  await page.getByLabel("New key").fill("limits/copy");
  await button(page, "Continue").click();
  await see(page, "The server refused the edits.");
  assert.doesNotMatch(await page.content(), /hunter/);
  await button(page, "Cancel").click();

  await button(page, "Reveal").click();
  await edit(page, "/app/token", "mine");
  await client(url, "root:secret").set({ "/app/token": "theirs3" });
  await button(page, "Review").click();
  await page.locator(".conflict").waitFor();
  assert.equal(await page.locator(".conflict").getByLabel("Hidden secret").count(), 2);
  assert.doesNotMatch(await page.content(), /theirs3/);
});
