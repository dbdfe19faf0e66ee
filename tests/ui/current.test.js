// Tests that the history and the locks are complete, and that the page stays current behind nginx.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { PROGRAM, WAIT_MS, eventually, freePort, start } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, logIn, row, save, see } from "./support/tab.js";

const NGINX = "/usr/sbin/nginx";
const WITH_NGINX = { skip: !existsSync(NGINX) && "nginx is not installed" };

// With this list, the server refuses all writes of pages that it does not take for its own.
const { cluster, open, store } = await suite({ members: 1, flags: ["--cors", "https://admin.example"] });

/** @param {string} url */
function listLocks(url) {
  const args = ["--no-sync", "--endpoints", url, "--total-timeout", "30s", "locks"];
  return execFileSync(PROGRAM, args, { encoding: "utf8", timeout: WAIT_MS });
}

/**
 * Starts nginx with one `location` block, and returns its URL.
 * @param {import("node:test").TestContext} t
 * @param {string} location
 */
async function startNginx(t, location) {
  const dir = mkdtempSync(join(tmpdir(), "spinney-nginx-"));
  const address = `127.0.0.1:${await freePort()}`;
  const modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
  const paths = modules.map((name) => `${name}_temp_path ${name};`);
  writeFileSync(join(dir, "nginx.conf"), `
    daemon off; master_process off; pid nginx.pid; events {}
    http { access_log off; ${paths.join(" ")} server { listen ${address}; ${location} } }`);

  const nginx = start(NGINX, ["-p", dir, "-c", "nginx.conf", "-e", "stderr"]);
  t.after(() => nginx.kill().then(() => rmSync(dir, { recursive: true })));
  await eventually(() => fetch(`http://${address}`));
  return `http://${address}`;
}

/**
 * Checks that the page at `url` can write, and that it and the watches of both APIs receive changes.
 * @param {import("node:test").TestContext} t
 * @param {string} url
 */
async function assertLive(t, url) {
  await store.set({ "/proxied": "first" });
  const page = await open(t, "keys", { url });
  await page.goto(`${url}/`);
  assert.ok(page.url().startsWith(`${url}/ui/`), page.url());
  await edit(page, "/proxied", "from the page");
  await save(page);
  await expectTexts(page.locator("pre"), ["from the page"]);

  const signal = AbortSignal.timeout(WAIT_MS);
  const body = JSON.stringify({ create_request: { key: btoa("/proxied") } });
  const watches = [
    await fetch(`${url}/v2/keys/proxied?wait=true&stream=true`, { signal }),
    await fetch(`${url}/v3/watch`, { method: "POST", body, signal }),
  ];
  await store.set({ "/proxied": "from outside" });
  await expectTexts(page.locator("pre"), ["from outside"]);
  for (const watch of watches) {
    const reader = watch.body?.getReader();
    assert.ok(watch.ok && (await reader?.read())?.value?.length);
    await reader?.cancel();
  }
}

test("the history shows a change of TTL, and restores a directory as it was before that", async (t) => {
  await store.set({ "/brief/dir/port": "80" });
  await store.call("PUT", "v2/keys/brief/dir?dir=true&prevExist=true&ttl=1");
  const page = await open(t, "history/brief/dir");
  const expiry = page.getByRole("listitem").filter({ hasText: "TTL ran out" });
  await expiry.waitFor();
  assert.equal(await expiry.getByRole("button").count(), 0);

  await button(page.getByRole("listitem").filter({ hasText: "TTL none → 1s" }), "Revert to before…").click();
  await button(page, "Revert").click();
  await see(page, "Reverted /brief/dir.");
  assert.equal(await store.get("/brief/dir/port"), "80");
  assert.equal((await store.node("/brief/dir")).ttl, undefined);
});

test("the history loads a large edit by page, and heartbeats do not reload it", async (t) => {
  await store.txn(Array.from({ length: 500 }, (_, i) => ({ set: `/import/${i}`, value: `value ${i}.` })));
  const page = await open(t, "history");
  await button(page.locator(".timeline"), "Next page").click();
  await see(page, "value 19.");

  // Once the stream has brought an edit, the reloads that follow the start of the page are over.
  for (const note of ["first marker", "second marker"]) {
    await store.set({ "/marker": note }, note);
    await see(page, note);
  }

  /** @type {string[]} */
  const requests = [];
  page.on("request", (request) => requests.push(request.url()));
  await store.call("POST", "v3/lease/grant", { ID: 9, TTL: 600 });
  for (const name of ["beat-1", "beat-2", "beat-3"]) {
    await store.call("POST", "v3/kv/put", { key: btoa(`/${name}`), value: btoa("up"), lease: 9 });
    await see(page.getByRole("tree"), name);
  }
  assert.deepEqual(requests.filter((url) => /\/v1\/(edits|history)/.test(url)), []);
  await store.call("POST", "v3/lease/revoke", { ID: 9 });
});

test("the view and the command list the locks, elections and leases of v3", async (t) => {
  for (const ID of [10, 11, 12]) await store.call("POST", "v3/lease/grant", { ID, TTL: 600 });
  await store.call("POST", "v3/lock/lock", { name: btoa("/deploy"), lease: 11 });
  const waiter = store.call("POST", "v3/lock/lock", { name: btoa("/deploy"), lease: 10 });
  await store.call("POST", "v3/election/campaign", { name: btoa("boss/"), lease: 10, value: btoa("web-1") });
  await store.call("POST", "v3/kv/put", { key: btoa("/web"), value: btoa("host"), lease: 10 });

  const page = await open(t, "locks");
  await expectTexts(page.locator(".lock .badge"), ["holding", "waiting", "leading"]);
  await see(row(page, "/web"), "lease 000000000000000a");
  await see(row(page, "000000000000000c"), "10m 00s");
  await assertAccessible(page);
  assert.deepEqual(listLocks(cluster.urls[0]).replaceAll(/token \d+/g, "token").trim().split("\n"), [
    '/deploy  holds  v3-lock  token  lease 000000000000000b  ""',
    '/deploy  waits  v3-lock  token  lease 000000000000000a  ""',
    '/web  registered  lease 000000000000000a  "host"',
    '/~/boss/_%  holds  v3-election  token  lease 000000000000000a  "web-1"',
  ]);

  await button(row(page, "/deploy/b"), "Release…").click();
  await button(page, "Release lock").click();
  await see(row(page, "/deploy/a"), "holding");
  await waiter;
});

test("a plain proxy_pass below a path carries streams and writes", WITH_NGINX, async (t) => {
  const url = await startNginx(t, `location /store/ { proxy_pass ${cluster.urls[0]}/; }`);
  await assertLive(t, `${url}/store`);
});

test("the manual's configuration of nginx also carries mirrors", WITH_NGINX, async (t) => {
  const location = readFileSync(new URL("../../examples/deploy/nginx.conf", import.meta.url), "utf8");
  const url = await startNginx(t, location.replace("http://127.0.0.1:2379", cluster.urls[0]));
  await assertLive(t, url);
  assert.equal(listLocks(url), listLocks(cluster.urls[0]));
});

// This test comes last, because it enables authentication.
test("a user with deep rights sees that part of the history from above", async (t) => {
  await store.set({ "/teams/db/url": "classified" }, "classified");
  await store.set({ "/teams/web/port": "8080", "/teams/db/url": "classified, too" }, "both teams");
  await store.addUser("deep", ["/teams/web/*"], ["/teams/web/*"]);
  await store.enableAuth();

  const page = await open(t, "history");
  await logIn(page, "deep");
  await expectTexts(page.locator(".timeline h2, .timeline ins"), ["both teams", "8080"]);
  assert.doesNotMatch(await page.content(), /classified/);
  assert.equal(await button(page, "Undo…").count(), 0);

  await go(page, "history/teams/web/port");
  await button(page, "Revert to before…").click();
  await button(page, "Revert").click();
  await see(page, "Reverted /teams/web/port.");
});
