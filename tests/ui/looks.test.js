// Checks each view in the light theme, in the dark theme and on a phone. Also tests the page's pure functions
// with random input.

import assert from "node:assert/strict";
import { test } from "node:test";
import { suite } from "./support/suite.js";
import { PHONE, assertAccessible, button, edit, go, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });
const long = "long".repeat(60);
await store.set({ "/app/json": '{"port":80,"host":"a"}', [`/app/${long}`]: long, "/app/a\nb": "\0" });
await store.set({ "/app/json": '{"port":81,"host":"a"}' }, long);
await store.txn([{ set: "/app/raw", base64: "/wBB", ttl: 3000 }]);

/** The route of each view, and a text that appears once the view has loaded. */
const VIEWS = [
  ["keys/app", "raw"],
  ["keys/app/json", "port"],
  [`keys/app/${long}`, "Hex"],
  ["search?q=port", "1 match"],
  ["history/app", "host"],
  ["cluster", "leader"],
];

/** @type {Record<string, import("./support/tab.js").Options>} */
const LOOKS = { light: {}, dark: { colorScheme: "dark" }, phone: PHONE };

for (const [look, options] of Object.entries(LOOKS)) {
  test(`the views have no serious fault of accessibility, and fit the screen: ${look}`, async (t) => {
    const page = await open(t, "keys", options);
    for (const [route, text] of VIEWS) {
      await go(page, route);
      await see(page.locator("main"), text);
      await assertAccessible(page);
    }
    await edit(page, "/app/json", '{"port":82}');
    await assertAccessible(page);
    await button(page, "Review").click();
    await see(page, "Ready to save.");
    await assertAccessible(page);
  });
}

test("the table of a directory shows a long name in full", async (t) => {
  const page = await open(t, "keys/app");
  const name = page.locator("td.name .label", { hasText: long });
  assert.ok(await name.evaluate((label) => label.scrollWidth <= label.clientWidth));
});

test("URLs of keys, hex and indentation lose nothing", async (t) => {
  const page = await open(t, "cluster");
  const failures = await page.evaluate(async (url) => {
    /** @type {typeof import("../../src/http/ui/page/lib/index.js")} */
    const lib = await import(url);

    // The generator starts from a fixed seed, so that a failure can be reproduced.
    let seed = 1;
    /** @param {number} limit */
    function below(limit) {
      seed = (seed * 48_271) % 2_147_483_647;
      return seed % limit;
    }
    const some = (/** @type {string[]} */ parts) =>
      Array.from({ length: below(12) }, () => parts[below(parts.length)]);

    const failed = [];
    for (let round = 0; round < 2000; round += 1) {
      const key = some(["a", "/", "%41", "%", "?", "é", "€", "😀", "\n", "\u{10FFFF}", "\u{10FFC3}"]).join("");
      const bytes = Uint8Array.from({ length: below(40) }, () => below(256));
      const name = some(['"', "\\", "{", ",", ":", " "]).join("");
      const value = { [name]: [below(9), {}, some(["]", '\\"', "\n"])] };

      // Each pair contains an actual and an expected result.
      const pairs = [
        [lib.decodeKey(lib.encodeKey(key)), key],
        [lib.fromHex(lib.toHex(bytes)), bytes],
        [lib.indentJson(JSON.stringify(value)), JSON.stringify(value, null, 2)],
      ];
      failed.push(...pairs.filter(([got, wanted]) => JSON.stringify(got) !== JSON.stringify(wanted)));
    }
    return failed.slice(0, 3);
  }, new URL("lib/index.js", page.url()).href);
  assert.deepEqual(failures, []);
});
