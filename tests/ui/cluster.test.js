// Tests the Locks and Cluster views, and how the page behaves while members fail.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PROGRAM, eventually, start } from "./support/cluster.js";
import { client } from "./support/store.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, row, see } from "./support/tab.js";

const { cluster, open, store } = await suite();

test("locks have holders and waiters, and a lock ends after a confirmation", async (t) => {
  const page = await open(t, "locks");
  await see(page, "No locks or registrations");
  const hold = (/** @type {string[]} */ ...args) => {
    const program = start(PROGRAM, ["--endpoints", cluster.urls[0], ...args, "--ttl", "120", "--", "cat"]);
    t.after(program.kill);
  };
  hold("lock", "/jobs/nightly");
  await expectTexts(page.locator("td.state"), ["holding"]);
  hold("lock", "/jobs/nightly");
  hold("register", "/services/web", "10.0.0.1:80");
  await expectTexts(page.locator("td.state"), ["holding", "waiting"]);
  await see(row(page, "/services/web"), "10.0.0.1:80");

  /** @type {{key: string}[]} */
  const contenders = (await store.node("/jobs/nightly")).nodes;
  const tokens = contenders.map(({ key }) => String(Number(key.slice(-20))));
  await expectTexts(page.locator("[data-title=Token]"), tokens);
  assert.match(await page.locator("[data-title=Age]").first().innerText(), /\d+s$/);
  await assertAccessible(page);

  await button(page, "Release…").click();
  await see(page, "Release the lock /jobs/nightly by force?");
  await see(page, "The next waiting process can acquire it immediately.");
  await see(page, "is killed in the middle of its work");
  await button(page, "Cancel").click();
  assert.ok(await store.node(contenders[0].key));
  await button(page, "Release…").click();
  await button(page, "Release lock").click();
  await expectTexts(page.locator("[data-title=Token]"), [tokens[1]]);
  await expectTexts(page.locator("td.state"), ["holding"]);
});

test("the release of a shared lock promises no takeover, and leaves an empty list", async (t) => {
  const page = await open(t, "locks/shared/report");
  for (const states of [["holding"], ["holding", "holding"]]) {
    const args = ["lock", "/shared/report", "--shared", "--ttl", "120", "--", "cat"];
    t.after(start(PROGRAM, ["--endpoints", cluster.urls[0], ...args]).kill);
    await expectTexts(page.locator("td.state"), states);
  }

  await button(page, "Release…").first().click();
  await see(page, "It stays with 1 other holder, so nobody takes over.");
  await button(page, "Release lock").click();
  await expectTexts(page.locator("td.state"), ["holding"]);
  await button(page, "Release…").click();
  await see(page, "No process is waiting for it.");
  await button(page, "Release lock").click();
  await eventually(async () => assert.equal((await store.node("/shared/report"))?.nodes, undefined));
  await go(page, "locks/shared/missing");
  await see(page, "No locks or registrations");
});

test("the record of a periodic job is no registration", async (t) => {
  const args = ["lock", "--once", "every 1h", "--ttl", "120", "/periodic/backup", "--", "true"];
  const job = start(PROGRAM, ["--endpoints", cluster.urls[0], ...args]);
  await eventually(() => assert.ok(!job.isRunning()));
  assert.ok(await store.node("/periodic/backup/_done"), job.output());
  await see(await open(t, "locks/periodic"), "No locks or registrations");
});

test("the cluster has a picture and charts, and the leadership moves", async (t) => {
  const page = await open(t, "cluster");
  const leader = await cluster.leader();
  await expectTexts(page.locator(".leader h3"), [cluster.names[leader]]);
  await expectTexts(page.locator(".link"), ["in sync", "in sync"]);
  await eventually(async () => {
    await store.set({ "/charts": "x" });
    const figures = await page.locator(".chart strong").allTextContents();
    assert.match(figures.join(" | "), /^(?!0\/s)[\d.,]+\/s \| [\d.,]+ ms \| [\d.,]+ K?i?B$/);
  });
  assert.equal(await page.locator(".chart path.line").count(), 3);

  const next = (leader + 1) % 3;
  await button(page.locator(`[data-member=${cluster.names[next]}]`), "Make leader…").click();
  await button(page, "Transfer leadership").click();
  await expectTexts(page.locator(".leader h3"), [cluster.names[next]]);
  assert.equal(await cluster.leader(), next);
});

test("the page continues by itself after the leader, the majority and its member were killed", async (t) => {
  await store.set({ "/survivor": "before" });
  const leader = await cluster.leader();
  const own = (leader + 1) % 3;
  const third = (leader + 2) % 3;
  const url = cluster.urls[own];
  const page = await open(t, "keys", { url });
  const overview = await open(t, "cluster", { url });
  await edit(page, "/survivor", "typed meanwhile");

  await cluster.kill(leader);
  await see(overview.locator(".notice strong"), `${cluster.names[leader]} is unreachable`);
  await see(overview.locator("main .notice p"), /start/i);
  await expectTexts(overview.locator(".link.broken"), ["unreachable"]);
  await assertAccessible(overview);

  await cluster.kill(third);
  await see(page, "This member has no leader.");
  await see(page.locator("[data-stale] .tree"), "survivor");
  await expectTexts(page.locator(".banner a"), []);
  await see(overview.locator(".picture"), "No leader");
  await overview.close();

  await cluster.kill(own);
  await see(page, "The server is unreachable.");
  await go(page, "cluster");
  await see(page.locator("[data-stale]"), "health unknown");
  await go(page, "keys/survivor");
  await button(page, "Review").click();
  await see(page, "The edits cannot be checked now.");

  await cluster.heal();
  await page.locator(".banner .notice").waitFor({ state: "detached" });
  await button(page, "Save").click();
  await expectTexts(page.locator("pre"), ["typed meanwhile"]);
  await client(url).set({ "/survivor": "live again" });
  await expectTexts(page.locator("pre"), ["live again"]);
});

test("the page of a frozen member claims no health, and links the other members", async (t) => {
  const own = ((await cluster.leader()) + 1) % 3;
  const other = (own + 1) % 3;
  const page = await open(t, "cluster", { url: cluster.urls[own] });
  await see(page, "last two minutes");

  cluster.signal(own, "SIGSTOP");
  await see(page.locator("[data-stale]"), "health unknown");
  assert.doesNotMatch(await page.locator("main").innerText(), /no problems|in sync|Make leader/);
  assert.equal(await page.locator(".dot.good").count(), 0);
  const link = page.getByRole("link", { name: `Open ${cluster.names[other]}` });
  assert.equal(await link.getAttribute("href"), `${cluster.urls[other]}/ui/#/cluster`);
  await assertAccessible(page);

  cluster.signal(own, "SIGCONT");
  await page.locator("[data-stale]").waitFor({ state: "detached" });
});

test("a frozen follower is a problem before the cluster has noticed it", async (t) => {
  const leader = await cluster.leader();
  const frozen = (leader + 1) % 3;
  const page = await open(t, "cluster", { url: cluster.urls[leader] });
  await see(page, "no problems");

  cluster.signal(frozen, "SIGSTOP");
  t.after(() => cluster.signal(frozen, "SIGCONT"));
  await see(page, `${cluster.names[frozen]} has not answered`);
  assert.equal(await page.getByText("no problems").count(), 0);
  const card = page.locator(`[data-member=${cluster.names[frozen]}]`);
  assert.equal(await button(card, "Make leader…").count(), 0);
});
