// Tests that the page names the mirror and the edit that it speaks of. Three copies of `examples/service`
// run as mirrors.

import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { eventually, example, start } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, row, save, see } from "./support/tab.js";

// The short TTLs in `examples/service` require a short election timeout. That is safe even on a busy machine,
// because a single member cannot lose an election.
const { cluster, open, store } = await suite({ members: 1, electionMs: 300 });
const mirrors = ["web-1", "web-2", "web-3"].map((name) => {
  const mirror = start(example("service"), [], { SPINNEY_STORE: cluster.urls[0], SPINNEY_STORE_NAME: name });
  after(mirror.kill);
  return mirror;
});
const ALL = "web-1, web-2, web-3 (3 mirrors of n1)";

/**
 * Writes values, waits until all mirrors have reported on them, and returns the index of the edit.
 * @param {Record<string, string>} values
 */
async function setAndWait(values) {
  const { index } = await store.set(values);
  await eventually(async () => {
    const [verdict] = (await store.call("GET", `spinney/v1/verdict/app?index=${index}`)).verdicts;
    assert.equal(verdict.applied + verdict.refusing, 3);
  });
  return index;
}

beforeEach(() => setAndWait({ "/app/workers": "7" }));

test("a frozen mirror is named after a save and in the tables, until it has caught up", async (t) => {
  const page = await open(t, "settings");
  await expectTexts(page.locator("[data-title=Replica]"), [ALL]);
  await edit(page, "/app/workers", "8");
  await go(page, "keys/app/greeting");
  await button(page, "Create key").click();
  await page.locator("textarea").fill("Hi");

  mirrors[1].signal("SIGSTOP");
  t.after(() => mirrors[1].signal("SIGCONT"));
  await save(page);
  await go(page, "settings");
  await see(page.locator(".banner"), "1 of 3 replicas did not answer: web-2 (1 mirror of n1).");
  const [{ index }] = (await store.call("GET", "spinney/v1/edits/app")).edits;
  await see(page.locator("tr", { hasText: "behind" }), "web-2 (1 mirror of n1)");
  await see(page.locator("tr", { hasText: "behind" }), `Has not applied edit ${index}.`);
  await see(page.locator("tr", { hasText: "up to date" }), "web-1, web-3 (2 mirrors of n1)");
  await expectTexts(row(page, "/app/greeting").locator(".origin"),
    ["defaultweb-2 (1 mirror of n1)", "storeweb-1, web-3 (2 mirrors of n1)"]);
  await assertAccessible(page);

  mirrors[1].signal("SIGCONT");
  await expectTexts(page.locator("[data-title=Replica]"), [ALL]);
  await expectTexts(page.locator(".banner"), [""]);
});

test("the edit that has stored a bad value is blamed, and not a later one", async (t) => {
  const page = await open(t, "settings");
  const badge = page.locator("[data-title=State] .badge");
  await setAndWait({ "/app/workers": "many" });
  const bad = await setAndWait({ "/app/workers": "more", "/outside": "1" });
  await setAndWait({ "/app/greeting": "Hello", "/app/workers": "more" });
  await see(page.locator("[data-title=State]"), '"more"');
  await expectTexts(badge, [`refuses edit ${bad}`]);
  await expectTexts(page.locator("[data-title=Replica]"), [ALL]);

  // The check of the whole settings names no key.
  await setAndWait({ "/app/workers": "7" });
  const zero = await setAndWait({ "/app/workers": "0" });
  await expectTexts(badge, [`refuses edit ${zero}`]);
  await setAndWait({ "/app/greeting": "Good day" });
  await expectTexts(badge, [`refuses edit ${zero} and later ones`]);
});

test("the banner of a refusal names the mirrors, and ends when somebody else corrects the key", async (t) => {
  const bad = await setAndWait({ "/app/workers": "many", "/app/greeting": "Hello" });
  const page = await open(t, "keys");
  await edit(page, "/app/greeting", "Hi");
  await save(page);
  await go(page, "settings");
  const banner = page.locator(".banner");
  await see(banner, `It is not active on 3 of 3 replicas: ${ALL}.`);
  await see(banner, `Edit ${bad} has caused this`);
  await see(banner, "It was not taken back, because the replicas had not applied the settings before it");

  await store.set({ "/app/workers": "5" });
  await see(page, "up to date");
  await expectTexts(banner, [""]);
});
