// Tests logging in, and what the page shows to users with limited permissions.

import assert from "node:assert/strict";
import { test } from "node:test";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, logIn, save, see } from "./support/tab.js";

const { cluster, open, store } = await suite();
await store.set({ "/team/app/port": "80", "/team/notes": "read me", "/private/pay": "classified" });
await store.addUser("reader", ["/team*"], []);
await store.addUser("anna", ["/team/app/*"], ["/team/app/*"]);
await store.enableAuth();
const root = client(cluster.urls[0], "root:secret");

test("a login leaves no password in the browser, and a logout leaves no data", async (t) => {
  const page = await open(t, "keys/private/pay");
  // Password managers find the fields by these attributes.
  assert.equal(await page.getByLabel("User name").getAttribute("autocomplete"), "username");
  assert.equal(await page.getByLabel("Password").getAttribute("autocomplete"), "current-password");

  await logIn(page, "root", "wrong");
  await see(page, "The user name or password is incorrect.");
  await assertAccessible(page);
  await logIn(page, "root");
  await expectTexts(page.locator("pre"), ["classified"]);

  assert.deepEqual(await page.context().storageState({ indexedDB: true }), { cookies: [], origins: [] });
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  assert.equal(await page.locator("[type=password]").count(), 0);

  await button(page, "Log out").click();
  await see(page, "Log in to see the keys");
  assert.doesNotMatch(await page.content(), /classified/);
});

test("a user who may only read sees the allowed keys, and no way to write", async (t) => {
  const page = await open(t, "keys");
  const buttons = page.locator("main .button");
  await logIn(page, "reader");
  await expectTexts(page.locator("main .label"), ["team"]);
  await expectTexts(buttons, []);
  for (const [route, text, allowed] of /** @type {const} */ ([
    ["keys/team", "read me", ["Download"]],
    ["keys/team/notes", "read-only", []],
    ["history/team", "read me", []],
    ["keys/private/pay", "You do not have permission to see this", []],
    ["search?q=classified", "Nothing found", ["Search again"]],
    ["cluster", "leader", []],
  ])) {
    await go(page, route);
    await see(page.locator("main"), text);
    await expectTexts(buttons, [...allowed]);
  }
});

test("a user edits within the roles, and is the author", async (t) => {
  const page = await open(t, "keys/team");
  await logIn(page, "anna");
  await expectTexts(page.locator("main .label"), ["app"]);
  await button(page, "New key").click();
  await page.getByLabel("Name", { exact: true }).fill("elsewhere");
  await button(page, "Continue").click();
  await see(page, "You do not have permission to write this key.");
  await button(page, "Cancel").click();

  await edit(page, "/team/app/port", "81");
  await save(page, "<b>one more</b>");
  await see(page.locator(".facts"), /Changed (just now|.* ago) by anna: “<b>one more<\/b>”/);
  await page.getByRole("link", { name: "Show history" }).click();
  await see(page.locator(".timeline"), "one more");
  await go(page, "history/team/app");
  await see(page.locator(".timeline li").first(), "anna");
  await button(page, "Revert…").first().click();
  await button(page, "Revert").click();
  await see(page, "Reverted /team/app/port");
  assert.equal(await root.get("/team/app/port"), "80");

  await go(page, "keys/team/app");
  await button(page, "Download").click();
  await Promise.all([page.waitForEvent("download"), button(page.getByRole("dialog"), "Download").click()]);
});

test("a banner warns while guests may change all keys", async (t) => {
  const all = { kv: { write: ["/*"] } };
  await root.call("PUT", "v2/auth/roles/guest", { role: "guest", grant: all });
  t.after(() => root.call("PUT", "v2/auth/roles/guest", { role: "guest", revoke: all }));

  await see(await open(t, "keys"), "Anyone can still change all keys without a password.");
});
