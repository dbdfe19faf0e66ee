// Tests the tree, the Keys view and the search, also with unusual names and values.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { test } from "node:test";
import { eventually, freePort } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { button, expectTexts, go, row, save, see } from "./support/tab.js";

const { cluster, open, store } = await suite();

test("the tree and the table follow changes, and TTLs count down", async (t) => {
  await store.set({ "/live/a": "1", "/live/b": "2" });
  const page = await open(t, "keys/live");
  const inTree = page.locator(".tree [data-key^='/live/'] .label");
  await expectTexts(inTree, ["a", "b"]);

  await store.txn([{ remove: "/live/a" }, { set: "/live/b", value: "new" }]);
  await store.txn([{ set: "/live/c", value: "3", ttl: 3000 }]);
  await expectTexts(inTree, ["b", "c"]);
  await expectTexts(page.locator("main td.preview"), ["new", "3"]);

  const seconds = async () => {
    const text = await row(page, "/live/c").locator(".ttl").innerText();
    const [, minutes, rest] = /^(\d+)m (\d+)s$/.exec(text) ?? assert.fail(text);
    return Number(minutes) * 60 + Number(rest);
  };
  const first = await seconds();
  assert.ok(first > 2900 && first <= 3001, `${first}`);
  await eventually(async () => assert.ok((await seconds()) < first));
});

test("a value is shown before it is edited, and JSON is indented without a change of it", async (t) => {
  await store.set({ "/shown/json": '{"id":12345678901234567890,"2":[],"1":["a,b"]}' });
  const page = await open(t, "keys/shown");
  await row(page, "/shown/json").getByRole("link").click();
  const indented = '{\n  "id": 12345678901234567890,\n  "2": [],\n  "1": [\n    "a,b"\n  ]\n}';
  await expectTexts(page.locator("pre"), [indented]);
  assert.match(page.url(), /#\/keys\/shown\/json$/);
  assert.equal(await page.locator("textarea").count(), 0);
  await button(page, "Hex").click();
  await see(page, "7b 22 69 64 22 3a");

  await store.remove("/shown/json");
  await see(page, "This key does not exist");
});

test("a large directory is paged and filtered, and the tree turns to the key of the URL", async (t) => {
  const name = (/** @type {number} */ i) => `/large/k${String(i).padStart(4, "0")}`;
  await store.txn(Array.from({ length: 2000 }, (_, i) => ({ set: name(i), value: `${i}` })));
  const page = await open(t, `keys${name(1500)}`);
  await expectTexts(page.locator(".tree [aria-selected=true] .label"), ["k1500"]);
  await page.getByRole("treeitem", { name: "1,500 before" }).click();
  await page.getByRole("treeitem", { name: "k1475" }).waitFor();

  await go(page, "keys/large");
  await see(page, "1–50 of 2,000");
  await button(page, "Next page").click();
  await row(page, name(50)).waitFor();
  await row(page, name(50)).getByRole("link").press("Enter");
  await page.locator("main:focus pre").waitFor();
  await page.goBack();
  await see(page, "51–100 of 2,000");
  await page.getByLabel("Jump to a name").fill("k199");
  await see(page, "1,991–2,000 of 2,000");
  assert.ok((await page.locator("[data-key]").count()) < 100);

  // The filter covers the whole directory, and its matches are paged too.
  await page.getByLabel("Filter by name").fill("K12");
  await see(page, "100 matches");
  await button(page, "Next page").click();
  await row(page, name(1299)).waitFor();
  await page.getByLabel("Filter by name").fill("nothing");
  await see(page, "No name in this directory matches.");
});

test("search finds names and values, and says when it stops", async (t) => {
  await store.set({ "/find/Needle": "x", "/find/deep/down": "a needle in hay", "/find/other": "hay" });
  await store.txn(Array.from({ length: 250 }, (_, i) => ({ set: `/straws/${i}`, value: "straw" })));
  const page = await open(t, "keys");
  await page.getByLabel("Search names and values").fill("needle");
  await page.keyboard.press("Enter");
  await expectTexts(page.locator("main .label"), ["/find/Needle", "/find/deep/down"]);
  await expectTexts(page.locator("main mark"), ["Needle", "needle"]);
  await go(page, "search?q=straw");
  await see(page, "The search reached its limit");
  await go(page, "search/find?q=straw");
  await see(page, "Nothing found");
});

test("a search ignores case and outer spaces, keeps its directory, and is repeated", async (t) => {
  await store.set({ "/lands/at": "Österreich", "/elsewhere": "Österreich" });
  const page = await open(t, "search/lands?q=nothing");
  const box = page.getByLabel("Search names and values");
  await box.fill("österreich ");
  await box.press("Enter");
  await expectTexts(page.locator("main mark"), ["Österreich"]);

  await store.set({ "/lands/again": "ÖSTERREICH" });
  await box.press("Enter");
  await expectTexts(page.locator("main mark"), ["ÖSTERREICH", "Österreich"]);
});

test("a search result shows the end of a long key", async (t) => {
  await store.set({ [`/${"production/".repeat(15)}tail`]: "x" });
  const page = await open(t, "search?q=tail");
  const end = await page.locator("main mark").boundingBox();
  const cell = await page.locator("main td.path").boundingBox();
  assert.ok(end && cell && end.x + end.width <= cell.x + cell.width);
});

test("a directory gets a TTL, and is downloaded", async (t) => {
  await store.set({ "/pack/a": "1", "/pack/_hidden": "2" });
  const page = await open(t, "keys/pack");
  await button(page, "Set TTL").click();
  await page.getByLabel("TTL in seconds").fill("5000");
  await page.keyboard.press("Enter");
  await button(page.getByRole("dialog"), "Set TTL").click();
  await see(page.locator("main"), "Expires in");
  assert.ok((await store.node("/pack")).ttl > 4000);

  await button(page, "Set TTL").click();
  const ttl = page.getByLabel("TTL in seconds");
  assert.ok(Number(await ttl.inputValue()) > 4000);
  await ttl.fill("9".repeat(25));
  assert.equal(await page.locator("dialog input:invalid").count(), 1);
  await button(page, "Cancel").click();
  await go(page, "keys/pack/a");
  await see(page, /Expires with \/pack in 1h/);
  await go(page, "keys/pack");

  await button(page, "Download").click();
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    button(page.getByRole("dialog"), "Download").click(),
  ]);
  assert.equal(download.suggestedFilename(), "pack.json");
  const { node } = JSON.parse(readFileSync(await download.path(), "utf8"));
  assert.deepEqual(node.nodes.map((/** @type {any} */ child) => child.value).sort(), ["1", "2"]);
});

test("markup, line breaks and direction marks stay text, and each such key has a URL", async (t) => {
  const markup = "<img src=x onerror=alert(1)>";
  const shown = [
    [markup, markup],
    ["a\nb", "a\\nb"],
    ["a?b#c%41 +&", "a?b#c%41 +&"],
    ["bill\u202Efdp.exe", "billU+202Efdp.exe"],
    ["raw\u{10FFFF}", "raw\\xFF"],
  ];
  await store.txn(shown.map(([name]) => ({ set: `/odd/${name}`, value: `${markup}\u2067\0` })), markup);
  const page = await open(t, "keys/odd");
  await expectTexts(page.locator("main .label"), shown.map(([, text]) => text));
  for (const [i, [, text]] of shown.entries()) {
    await go(page, "keys/odd");
    await page.locator("main a.node").nth(i).click();
    await expectTexts(page.locator("h1 > bdi"), [text]);
    await expectTexts(page.locator("pre"), [`${markup}U+2067U+0000`]);
  }
  await page.reload();
  await button(page, "Delete").click();
  await save(page);
  assert.equal((await store.node("/odd")).nodes.length, shown.length - 1);

  for (const route of ["history/odd", "search/odd?q=img"]) {
    await go(page, route);
    await see(page.locator("main"), "billU+202Efdp.exe");
    assert.equal(await page.locator("img").count(), 0);
    assert.doesNotMatch(await page.locator("body").innerText(), /[\u202E\u2067]/);
  }
});

test("bytes that are not UTF-8 are shown and edited as hex, and CR LF survives an edit", async (t) => {
  await store.txn([{ set: "/bytes/raw", base64: "/wBB" }, { set: "/bytes/dos", value: "a\r\nb" }]);
  const page = await open(t, "keys/bytes/raw");
  await see(page, "ff 00 41");
  await button(page, "Edit").click();
  await page.locator("textarea").fill("ff 00 4");
  await see(page, "Enter two hex digits");
  await page.locator("textarea").fill("ff 00 42");
  await go(page, "keys/bytes/dos");
  await button(page, "Edit").click();
  await page.locator("textarea").fill("a\nb\nc");
  await save(page);
  assert.equal((await store.call("GET", "spinney/v1/nodes/bytes/raw")).node.base64, "/wBC");
  assert.equal(await store.get("/bytes/dos"), "a\r\nb\r\nc");

  await go(page, "history/bytes/raw");
  await expectTexts(page.locator("ins"), ["ff 00 42", "ff 00 41"]);
});

test("a value of 1 MB is shown in pages, and its review finds the change", async (t) => {
  const value = `${"0123456789abcde ".repeat(1 << 16)}end`;
  await store.set({ "/huge": value });
  const page = await open(t, "keys/huge");
  await see(page, "1–20,000 of 1,048,579");
  await button(page, "Edit").click();
  await page.locator("textarea").press("Control+End");
  await page.keyboard.insertText("s");
  await button(page, "Review").click();
  await expectTexts(page.locator("ins mark"), ["ends"]);
  await button(page, "Save").click();
  await see(page, "Saved 1 edit");
  assert.ok((await store.get("/huge")) === `${value}s`);
});

test("the keyboard reaches a key, edits it, and saves it", async (t) => {
  await store.set({ "/0keyboard/a": "1", "/0keyboard/b": "2" });
  const page = await open(t, "keys");
  const press = async (/** @type {string[]} */ ...keys) => {
    for (const key of keys) await page.keyboard.press(key);
  };
  await page.getByRole("treeitem", { name: "0keyboard" }).waitFor();
  await press("/", "Tab", "ArrowDown", "ArrowRight");
  await page.locator(".tree [data-key='/0keyboard/b']").waitFor();
  await press("ArrowDown", "ArrowDown", "Enter");
  await button(page, "Edit").waitFor();
  await press("e");
  await page.locator("textarea:focus").waitFor();
  await press("End", "0", "Control+Enter");
  await see(page, "Ready to save.");
  await press("Enter");
  await see(page, "Saved 1 edit");
  assert.equal(await store.get("/0keyboard/b"), "20");
});

test("the page works below a path", async (t) => {
  const prefix = "/admin/store";
  const proxy = createServer((incoming, outgoing) => {
    const { method, headers, url = "" } = incoming;
    if (!url.startsWith(prefix)) return outgoing.writeHead(404).end();
    const forwarded = request(cluster.urls[0] + url.slice(prefix.length), { method, headers }, (response) =>
      response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers)));
    outgoing.on("close", () => forwarded.destroy());
    return incoming.pipe(forwarded.on("error", () => outgoing.destroy()));
  });
  const port = await freePort();
  await once(proxy.listen(port, "127.0.0.1"), "listening");
  t.after(() => proxy.close().closeAllConnections());

  const page = await open(t, "keys/mounted", { url: `http://127.0.0.1:${port}${prefix}` });
  await see(page, "This key does not exist");
  await store.set({ "/mounted": "here" });
  await expectTexts(page.locator("pre"), ["here"]);
});

test("a key and its exact value are copied, also without the clipboard API of HTTPS", async (t) => {
  await store.set({ "/clip/json": '{"a":\r\n1}' });
  const page = await open(t, "keys/clip/json", { permissions: ["clipboard-read", "clipboard-write"] });
  const clipboard = await page.evaluateHandle(() => navigator.clipboard);
  await button(page, "Copy the key").click();
  await see(page, "Copied the key.");
  assert.equal(await clipboard.evaluate((api) => api.readText()), "/clip/json");

  // Browsers trust 127.0.0.1, so remove the API as they do for any other host on plain HTTP.
  await page.evaluate(() => Reflect.deleteProperty(Navigator.prototype, "clipboard"));
  await button(page, "Copy the value").click();
  await see(page, "Copied the value.");
  assert.equal(await clipboard.evaluate((api) => api.readText()), '{"a":\r\n1}');
});

test("a v3 key without a leading slash is created, and its path is explained", async (t) => {
  const page = await open(t, "keys");
  await button(page, "New key").click();
  await page.getByLabel("Name", { exact: true }).fill("traefik/../routes/");
  await page.getByLabel("without a leading slash").check();
  await button(page, "Continue").click();
  await page.locator("textarea").fill("web");
  await save(page);
  const { kvs } = await store.call("POST", "v3/kv/range", { key: btoa("traefik/../routes/") });
  assert.equal(atob(kvs[0].value), "web");

  await see(page, "followed by its bytes in hex");
  await go(page, "keys/~");
  await see(page, "the keys of etcd's v3 API that have no leading slash");
});

test("the first view needs no editor and no other view, and says if they are missing", async (t) => {
  await store.set({ "/early/a": "1" });
  const page = await open(t, "keys/early");
  await page.route(/\/(editor|diff|yaml|saving|members)\.js$/, (route) => route.abort());
  await page.reload();
  await row(page, "/early/a").waitFor();
  await see(page, "A part of this page could not be loaded.");
});

test("the page loads its missing parts by itself after an outage", async (t) => {
  await store.set({ "/outage": "1" });
  const page = await open(t, "keys/outage");
  const outage = /\/editor\.js$|\/v1\/changes/;
  await page.route(outage, (route) => route.abort());
  await page.reload();
  await see(page, "A part of this page could not be loaded.");
  await see(page, "The server is unreachable.");

  // The page looks at its connection once per second.
  await page.waitForRequest(/\/v1\/changes/);
  await page.waitForRequest(/\/v1\/changes/);
  await Promise.all([page.waitForEvent("load"), page.unroute(outage)]);
  await button(page, "Edit").click();
  await page.locator("textarea").waitFor();
});

test("a rename to a path with a trailing slash moves into that directory", async (t) => {
  await store.set({ "/mv/file": "1" });
  const page = await open(t, "keys/mv/file");
  await button(page, "Rename…").click();
  await page.getByLabel("New key").fill("/mv/newdir/");
  await button(page, "Continue").click();
  await button(page, "Rename").click();
  await see(page, "Renamed /mv/file to /mv/newdir/file.");
});

test("a directory is copied and a key is renamed, each after a review", async (t) => {
  await store.set({ "/move/old/a": "1" });
  const page = await open(t, "keys/move/old");
  await button(page, "Copy to…").click();
  await page.locator("dialog input:focus").waitFor();
  await page.keyboard.type("new\n");
  await button(page, "Copy").click();
  await row(page, "/move/new/a").getByRole("link").click();
  await expectTexts(page.locator("pre"), ["1"]);

  await button(page, "Rename…").click();
  await button(page, "Continue").click();
  await see(page, "This key already exists.");
  await page.getByLabel("New key").fill("b");
  await button(page, "Continue").click();
  await button(page, "Rename").click();
  await expectTexts(page.locator("h1 > bdi"), ["b"]);

  const values = await Promise.all(["old/a", "new/a", "new/b"].map((name) => store.get(`/move/${name}`)));
  assert.deepEqual(values, ["1", undefined, "1"]);
});
