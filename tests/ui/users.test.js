// Tests logging in, and what the page shows to users with limited permissions.

import assert from "node:assert/strict";
import { test } from "node:test";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import {
  PHONE, assertAccessible, button, edit, expectTexts, go, logIn, rename, row, save, see,
} from "./support/tab.js";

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

  await rename(page, "/team/app/port", "/private/port");
  await see(page, "You do not have permission to write this key.");
  await button(page, "Cancel").click();

  await edit(page, "/team/app/port", "81");
  await save(page, "<b>one more</b>");
  await see(page.locator(".facts"), /Changed (just now|.* ago) by anna: “<b>one more<\/b>”/);
  await page.getByRole("link", { name: "Show history" }).click();
  await see(page.locator(".timeline"), "one more");
  await go(page, "history/team/app");
  await see(page.locator(".timeline li").first(), "anna");
  await button(page, "Undo…").first().click();
  await button(page, "Undo").click();
  await see(page, "was undone.");
  assert.equal(await root.get("/team/app/port"), "80");

  await go(page, "keys/team/app");
  await button(page, "Download").click();
  await Promise.all([page.waitForEvent("download"), button(page.getByRole("dialog"), "Download").click()]);
});

test("the drafts of a user whose password has changed return only for that user", async (t) => {
  await root.addUser("paula", ["/private/*"], ["/private/*"]);
  const page = await open(t, "keys/private/pay");
  await logIn(page, "paula");
  await edit(page, "/private/pay", "my draft");
  await button(page, "Review").click();
  await see(page, "Ready to save.");

  await root.call("PUT", "v2/auth/users/paula", { user: "paula", password: "second" });
  await see(page, "Unsaved edits are kept for the user who made them.");
  assert.doesNotMatch(await page.content(), /classified|my draft/);
  await logIn(page, "paula", "second");
  assert.equal(await page.locator("textarea").inputValue(), "my draft");

  await root.call("PUT", "v2/auth/users/paula", { user: "paula", password: "third" });
  await logIn(page, "reader");
  await see(page, "You do not have permission to see this");
  assert.doesNotMatch(await page.content(), /classified|my draft|unsaved/i);
});

test("a revoked permission takes its value off the screen, also out of an editor", async (t) => {
  await root.addUser("rita", ["/private/*", "/team/*"], ["/private/*"]);
  const page = await open(t, "keys/private/pay");
  await logIn(page, "rita");
  await button(page, "Edit").click();

  // Without the server's help, the page would notice only when its stream ends, after 30 s.
  await root.call("PUT", "v2/auth/roles/rita", { role: "rita", revoke: { kv: { read: ["/private/*"] } } });
  await page.getByText("You do not have permission to see this").waitFor({ timeout: 15_000 });
  assert.doesNotMatch(await page.content(), /classified/);
});

test("a user who may read only a directory sees the names in it", async (t) => {
  await root.addUser("dora", ["/team", "/private/other"], []);
  const page = await open(t, "keys/team");
  await logIn(page, "dora");
  await expectTexts(page.locator("main .label"), ["app", "notes"]);
  await see(row(page, "/team/notes"), "no permission");
  assert.doesNotMatch(await page.content(), /read me/);

  await go(page, "keys/private");
  await see(page, "No keys that you may read");
});

test("a logout asks before it discards edits, and works on a phone without a server", async (t) => {
  const page = await open(t, "keys", PHONE);
  await logIn(page, "root");
  await see(page.locator(".user"), "root");
  await assertAccessible(page);
  await edit(page, "/private/pay", "my draft");

  await page.route(/\/spinney\/v1\//, (route) => route.abort());
  await button(page, "Log out").click();
  await see(page, "This discards 1 unsaved edit.");
  await button(page, "Discard and log out").click();
  await see(page, "The server is unreachable.");
  assert.doesNotMatch(await page.content(), /classified|my draft/);
});

test("a login without a response says that it has failed", async (t) => {
  const page = await open(t, "keys");
  await page.getByLabel("User name").waitFor();
  await page.route(/\/whoami/, (route) => route.abort());
  await logIn(page, "root");
  await see(page, "You are not logged in. The server is not responding.");
});

test("a banner warns while guests may change all keys", async (t) => {
  const all = { kv: { write: ["/*"] } };
  await root.call("PUT", "v2/auth/roles/guest", { role: "guest", grant: all });
  t.after(() => root.call("PUT", "v2/auth/roles/guest", { role: "guest", revoke: all }));

  await see(await open(t, "keys"), "Anyone can still change all keys without a password.");
});

test("a permission that returns before the page has noticed its loss works without a reload", async (t) => {
  await root.addUser("gina", ["/private/*", "/team/*"], []);
  const page = await open(t, "keys/private/pay");
  await logIn(page, "gina");
  await expectTexts(page.locator("pre"), ["classified"]);

  // The page keeps hearing that the user's permissions are the same.
  const json = await client(cluster.urls[0], "gina:secret").call("GET", "spinney/v1/whoami");
  await page.route(/\/whoami/, (route) => route.fulfill({ json }));
  const permission = { kv: { read: ["/private/*"] } };
  await root.call("PUT", "v2/auth/roles/gina", { role: "gina", revoke: permission });
  await see(page, "You do not have permission to see this");
  await expectTexts(page.locator(".tree [data-key='/private']"), []);

  await root.call("PUT", "v2/auth/roles/gina", { role: "gina", grant: permission });
  await expectTexts(page.locator("pre"), ["classified"]);
  await page.locator(".tree [data-key='/private']").waitFor();
});

test("what a user has searched for is gone after the logout, also behind the Back button", async (t) => {
  const page = await open(t, "keys");
  const search = page.getByLabel("Search names and values");
  await logIn(page, "root");
  for (const term of ["first-term", "second-term"]) {
    await search.fill(term);
    await search.press("Enter");
    await see(page, `Results for “${term}”`);
  }
  await search.fill("typed-term");
  await button(page, "Log out").click();
  await logIn(page, "reader");

  for (let entry = 0; entry < 2; entry += 1) {
    await expectTexts(page.locator("h1"), ["All keys"]);
    assert.doesNotMatch(`${page.url()} ${await page.content()} ${await search.inputValue()}`, /-term/);
    await page.goBack();
  }
});
