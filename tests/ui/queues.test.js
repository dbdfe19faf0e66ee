// Tests the Queues view.

import assert from "node:assert/strict";
import { test } from "node:test";
import { createQueue } from "./support/queues.js";
import { suite } from "./support/suite.js";
import { PHONE, assertAccessible, button, expectTexts, go, logIn, row, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });

const TASKS = [
  { id: "bounced", group: "ann", reason: "no such address" },
  { id: "sending", worker: "web-1:42", fields: { to: "bob@example.com", token: "hunter2" } },
  { id: "reminder", delayMs: 7_200_000 },
  { id: "welcome" },
];

/** @param {import("./support/tab.js").Page} page */
const states = (page) => page.locator(".tasks .badge");

test("the list leads to the tasks, with their state, content and worker", async (t) => {
  const page = await open(t, "keys");
  await page.getByRole("link", { name: "Queues" }).click();
  await see(page, "No queues");

  await createQueue(store, "/list/mail", TASKS);
  await expectTexts(row(page, "/list/mail").locator("td.number:not(:last-child)"), ["1", "1", "1", "1"]);
  await row(page, "/list/mail").getByRole("link").click();
  await expectTexts(states(page), ["failed", "running", "delayed", "ready"]);
  for (const text of ["no such address", "group ann", "on web-1:42", "bob@example.com", /ready in \dh/]) {
    await see(page, text);
  }
  await row(page, "sending").getByLabel("Hidden secret").waitFor();
  assert.ok(!(await page.content()).includes("hunter2"));

  await button(page, "Failed 1").click();
  await expectTexts(states(page), ["failed"]);
});

test("the directory of a queue shows its tasks, and its workers are no locks", async (t) => {
  await createQueue(store, "/browse/mail", TASKS);
  const page = await open(t, "keys/browse");
  await see(row(page, "/browse/mail"), "queue");
  await row(page, "/browse/mail").getByRole("link").click();
  await expectTexts(states(page), ["failed", "running", "delayed", "ready"]);
  await row(page, "/browse/mail/workers").waitFor();

  for (const dir of ["/browse", "/browse/mail/workers"]) {
    await go(page, `locks${dir}`);
    await see(page, "No locks or registrations");
  }
});

test("tasks are cancelled and retried after a confirmation", async (t) => {
  await createQueue(store, "/change", [...TASKS, { id: "a", reason: "full" }, { id: "b", reason: "full" }]);
  const page = await open(t, "queues/change");
  const dialog = page.getByRole("dialog");

  await button(row(page, "sending"), "Cancel…").click();
  await see(dialog, "The worker web-1:42 is running it.");
  await button(dialog, "Keep task").click();
  assert.ok(await store.node("/change/tasks/sending"));
  await button(row(page, "sending"), "Cancel…").click();
  await button(dialog, "Cancel task").click();
  await expectTexts(states(page), ["failed", "delayed", "ready", "failed", "failed"]);

  await button(row(page, "bounced"), "Retry…").click();
  await see(dialog, "The task becomes ready now");
  await button(dialog, "Retry task").click();
  await expectTexts(states(page), ["ready", "delayed", "ready", "failed", "failed"]);

  await button(page, "Failed 2").waitFor();
  await button(page, "Retry all failed…").click();
  await see(dialog, "2 failed tasks become ready now");
  await button(dialog, "Retry all").click();
  await expectTexts(states(page), ["ready", "delayed", "ready", "ready", "ready"]);

  await button(row(page, "welcome"), "Cancel…").click();
  await store.call("POST", "spinney/v1/tasks/change?cancel=welcome");
  await button(dialog, "Cancel task").click();
  await see(dialog, "The task is finished or cancelled already.");
});

test("a long queue is shown in pages", async (t) => {
  await createQueue(store, "/long", Array.from({ length: 51 }, (_, i) => ({ id: `t${i}` })));
  const page = await open(t, "queues/long");
  await button(page, "Next tasks").click();
  await expectTexts(page.locator(".tasks td.name"), ["t50"]);
  await button(page, "Previous tasks").click();
  await row(page, "t0").waitFor();
});

/** @type {Record<string, import("./support/tab.js").Options>} */
const LOOKS = { light: {}, dark: { colorScheme: "dark" }, phone: PHONE };

for (const [look, options] of Object.entries(LOOKS)) {
  test(`odd and long texts stay text, and fit the screen: ${look}`, async (t) => {
    const odd = `<img src=x>/+&%\u202E${"long".repeat(40)}`;
    const shown = odd.replace("\u202E", "U+202E");
    const tasks = [{ id: odd, group: odd, reason: odd }, { id: "w", worker: odd, fields: { to: odd } }];
    await createQueue(store, `/odd/${look}`, [...tasks, ...TASKS]);

    const page = await open(t, "queues/odd", options);
    await row(page, `/odd/${look}`).waitFor();
    await assertAccessible(page);
    await go(page, `queues/odd/${look}`);
    await expectTexts(page.locator(".tasks bdi", { hasText: "<img" }), Array(5).fill(shown));
    await assertAccessible(page);

    await button(page, "Cancel…").first().click();
    await assertAccessible(page);
    await button(page, "Cancel task").click();
    await button(page, "All 5").waitFor();
  });
}

// This test enables authentication, so it comes last.
test("a user sees only readable queues, and gets buttons only for writable ones", async (t) => {
  for (const dir of ["/team/read", "/team/write"]) await createQueue(store, dir, TASKS);
  await store.addUser("anna", ["/team/*"], ["/team/write/*"]);
  await store.enableAuth();

  const page = await open(t, "queues");
  await logIn(page, "anna");
  await expectTexts(page.locator("main td.path"), ["/team/read", "/team/write"]);

  await go(page, "queues/team/read");
  await row(page, "welcome").waitFor();
  assert.equal(await page.locator("main .button").count(), 0);
  await go(page, "queues/team/write");
  await button(row(page, "welcome"), "Cancel…").click();
  await button(page, "Cancel task").click();
  await button(page, "All 3").waitFor();
});
