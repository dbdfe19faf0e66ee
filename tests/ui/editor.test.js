// Tests the editor, and the differences that the review shows for its text.

import assert from "node:assert/strict";
import { test } from "node:test";
import { eventually } from "./support/cluster.js";
import { suite } from "./support/suite.js";
import { assertAccessible, button, edit, expectTexts, go, save, see } from "./support/tab.js";

const { open, store } = await suite({ members: 1 });

/**
 * Writes a key, and opens its editor in a new tab.
 * @param {import("node:test").TestContext} t
 * @param {string} key
 * @param {string} value
 */
async function openEditor(t, key, value) {
  await store.set({ [key]: value });
  const page = await open(t, `keys${key}`);
  await button(page, "Edit").click();
  await page.locator("textarea:focus").waitFor();
  return { page, textarea: page.locator("textarea") };
}

test("YAML gets line numbers and colours, stays text, and a mistake leads to its place", async (t) => {
  const { page, textarea } = await openEditor(t, "/yaml", "db:\n  host: <img src=x> # main\n  port: 80");
  await expectTexts(page.locator(".code .name"), ["db", "host", "port"]);
  await expectTexts(page.locator("[data-line='2'] :is(.string, .comment)"), ["<img src=x>", "# main"]);
  assert.equal(await page.locator("img").count(), 0);

  await textarea.fill("db:\n  host: a\n port: 80");
  await expectTexts(page.locator(".culprit"), ["port"]);
  await assertAccessible(page);
  await button(page, "Line 3, column 2").click();
  await page.keyboard.type(" ");
  await expectTexts(page.locator(".findings p"), []);
});

test("undo, an input method and the Tab key work as in any text area", async (t) => {
  const { page, textarea } = await openEditor(t, "/native", '{"a":1}');
  await button(page, "Indent").click();
  await expectTexts(page.locator("[data-line='2'] .literal"), ["1"]);
  await page.keyboard.press("Control+z");
  assert.equal(await textarea.inputValue(), '{"a":1}');

  await page.keyboard.press("End");
  const devtools = await page.context().newCDPSession(page);
  await devtools.send("Input.imeSetComposition", { text: "に", selectionStart: 1, selectionEnd: 1 });
  await see(page, "Invalid JSON.");
  await devtools.send("Input.insertText", { text: "日" });
  await expectTexts(page.locator(".backdrop"), ['{"a":1}日\n']);

  await page.keyboard.press("Control+z");
  await page.keyboard.press("Tab");
  assert.equal(await textarea.inputValue(), '{"a":1}');
  await page.locator(".editor input:focus").waitFor();
});

test("mixed line endings survive an edit, until the user chooses one kind", async (t) => {
  const { page, textarea } = await openEditor(t, "/endings", "a\r\nb\nc\rd\r\n");
  await textarea.fill("a\nnew\nb\nchanged\nd\n");
  await save(page);
  assert.equal(await store.get("/endings"), "a\r\nnew\r\nb\nchanged\rd\r\n");

  await see(page.locator("pre"), "changed");
  await button(page, "Edit").click();
  await button(page, "CR LF").click();
  await save(page);
  assert.equal(await store.get("/endings"), "a\r\nnew\r\nb\r\nchanged\r\nd\r\n");
});

test("a no-break space is marked as a warning, and a line break is not", async (t) => {
  const { page, textarea } = await openEditor(t, "/marks/text", "one\ntwo\u00a0three");
  await expectTexts(page.locator(".invisible"), ["\u00a0"]);
  await see(page, "There is a no-break space here");
  await button(page, "Line 2, column 4").click();
  await page.keyboard.type(" ");
  assert.equal(await textarea.inputValue(), "one\ntwo three");

  await go(page, "keys/marks");
  await expectTexts(page.locator("main .mark.ordinary"), ["\\n"]);
  await expectTexts(page.locator("main .mark:not(.ordinary)"), ["U+00A0"]);
});

test("the editor says when its key changes or disappears, and keeps the text", async (t) => {
  const { page, textarea } = await openEditor(t, "/underneath", "base");
  await textarea.fill("mine");
  await store.set({ "/underneath": "theirs" });
  await see(page, "This key was changed after you opened the editor.");
  await button(page, "Compare").click();
  await button(page, "Keep mine").click();
  await button(page, "Cancel").click();
  await expectTexts(page.locator("main .notice"), []);

  await store.remove("/underneath");
  await see(page, "This key was deleted after you opened the editor.");
  assert.equal(await textarea.inputValue(), "mine");
});

test("a long text is coloured only where it is visible, and the review finds distant changes", async (t) => {
  const lines = Array.from({ length: 3000 }, (_, i) => `route_${i}: ${"a\tlong-way ".repeat(i % 15)}end`);
  const { page, textarea } = await openEditor(t, "/long", lines.join("\n"));
  await page.keyboard.insertText("first: 1\n");
  await page.keyboard.press("Control+End");
  await page.keyboard.type("s");
  await expectTexts(page.locator("[data-line='3001'] .name"), ["route_2999"]);
  assert.ok((await page.locator("[data-line]").count()) < 200);

  // If the backdrop wrapped any line differently, the caret would not be where the user sees the text.
  const backdrop = page.locator(".backdrop");
  const geometry = (/** @type {Element} */ area) => [area.clientWidth, area.scrollHeight, area.scrollTop];
  assert.ok((await backdrop.textContent()) === `${await textarea.inputValue()}\n`);
  await eventually(async () => {
    assert.deepEqual(await backdrop.evaluate(geometry), await textarea.evaluate(geometry));
  });

  await button(page, "Review").click();
  await expectTexts(page.locator("dialog ins"), ["first: 1", `${lines[2999]}s`]);
});

test("word marks compare each changed line with its own earlier version", async (t) => {
  await store.set({ "/words": "host = alpha\nport = 80 or 81" });
  const page = await open(t, "keys");
  await edit(page, "/words", "user = alpha\nhost = beta\nport = 90 or 91");
  await button(page, "Review").click();
  await expectTexts(page.locator("del mark"), ["alpha", "80", "81"]);
  await expectTexts(page.locator("ins mark"), ["beta", "90", "91"]);
});
