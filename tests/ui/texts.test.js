// Tests the pure functions that compare, check and colour texts. They need no browser and no server.

import assert from "node:assert/strict";
import { test } from "node:test";
import { isJson, withLineFeeds } from "../../src/http/ui/page/lib/bytes.js";
import { diffLines } from "../../src/http/ui/page/lib/diff.js";
import { restoreLineEndings } from "../../src/http/ui/page/lib/endings.js";
import { colourLines } from "../../src/http/ui/page/lib/syntax/colours.js";
import { findSyntaxProblem, syntaxWarning } from "../../src/http/ui/page/lib/syntax/index.js";
import { seededRandom } from "./support/random.js";

/**
 * Asserts that the difference reproduces both texts, and returns its number of removed and added lines.
 * @param {string[]} before
 * @param {string[]} after
 */
function countChanges(before, after) {
  const lines = diffLines(before, after);
  assert.deepEqual(lines.filter(({ kind }) => kind !== "added").map(({ text }) => text), before);
  assert.deepEqual(lines.filter(({ kind }) => kind !== "removed").map(({ text }) => text), after);
  return lines.filter(({ kind }) => kind !== "same").length;
}

/**
 * Computes the smallest possible number of changes with the textbook's quadratic table.
 * @param {string[]} before
 * @param {string[]} after
 */
function fewestChanges(before, after) {
  let row = Array.from({ length: after.length + 1 }, (_, j) => j);
  for (const line of before) {
    const next = [row[0] + 1];
    after.forEach((other, j) => next.push(line === other ? row[j] : 1 + Math.min(row[j + 1], next[j])));
    row = next;
  }
  return row[after.length];
}

test("a difference reproduces both texts with the fewest changes", () => {
  const { some } = seededRandom();
  for (let round = 0; round < 3000; round += 1) {
    const before = some(["a", "b", "c", ""]);
    const after = some(["a", "b", "c", ""]);
    assert.equal(countChanges(before, after), fewestChanges(before, after));
  }
});

test("thousands of scattered changes stay separate, even among repeated lines", () => {
  const { below, some } = seededRandom();
  const numbered = Array.from({ length: 20_000 }, (_, i) => `line ${i}`);
  for (const before of [numbered, some([..."abcdefgh"], 20_000)]) {
    const after = [...before];
    for (let edit = 0; edit < 1000; edit += 1) after.splice(below(after.length), below(2), "new");
    assert.ok(countChanges(before, after) <= 2000);
  }

  assert.equal(countChanges(numbered, [...numbered.slice(3000), ...numbered.slice(0, 3000)]), 6000);
});

test("the comparison of huge unrelated texts gives up, but still reproduces both", () => {
  const { some } = seededRandom();
  const changes = countChanges(some([..."abcd"], 100_000), some([..."abcd"], 100_000));
  // A complete comparison would find about 70,000 changes.
  assert.ok(changes > 90_000, `${changes}`);
});

const YAML = `# A comment
base: &base
  url: http://db:5432/a#b
  ports: [80, 443]
  labels: {app: web, "tier": 'it''s'}
jobs:
- name: "first"
  <<: *base
  script: |
    echo "unclosed: [
    \tindented by a tab
- name: a plain text
    on two lines
  ? explicit
  : !!str 1
---
base: "again"
`;

test("the usual mistakes in YAML are found in their lines", () => {
  assert.equal(findSyntaxProblem("YAML", YAML), undefined);
  assert.equal(findSyntaxProblem("YAML", `\ufeff${YAML.replaceAll("\n", "\r\n")}`), undefined);

  for (const [right, wrong, expected] of /** @type {const} */ ([
    ["  ports", " ports", /Line 4, .*indentation/],
    ["  ports", "   ports", /Line 4, .*indented too far/],
    ["  ports", "\tports", /Line 4, .*tab/],
    ["  ports:", "  ports", /Line 4, .*colon/],
    ["  ports", "  url", /Line 4, .*twice/],
    ["  ports", "  - ports", /Line 4, .*list item/],
    ["443]", "443", /Line 4, column 10: .*bracket/],
    ["443]", "443]]", /Line 4, .*more text/],
    ["it''s", "it's", /Line 5/],
    ['"first"', '"first', /Line 7, column 9: .*quote/],
    ['"first"', '"C:\\dir"', /Line 7, .*escape/],
    ['"first"', "first: second", /Line 7, .*needs quotes/],
    ['"first"', "@first", /Line 7, .*needs quotes/],
    ["*base", "*.example.org", /Line 8, .*anchor/],
  ])) {
    assert.match(syntaxWarning("/config", YAML, YAML.replace(right, wrong)) ?? `missed ${wrong}`, expected);
  }
});

test("plain text, and a value that was already broken, cause no warning", () => {
  const texts = ["", "80", "error: disk full", "Note: closed\nWhy: snow", "Todo:\n- milk", "[db]\na = 1"];
  for (const before of texts) assert.equal(syntaxWarning("/text", before, `${before}\n\t"a: b: [`), null);

  assert.equal(syntaxWarning("/notes.txt", "a: 1\nb: 2", "a: ["), null);
  assert.equal(syntaxWarning("/a.json", "{", "{{"), null);
  assert.equal(syntaxWarning("/deep.yaml", "[]", "[".repeat(50_000) + "]".repeat(50_000)), null);
  assert.match(syntaxWarning("/new.json", undefined, "{") ?? "", /not valid JSON/);
  assert.match(syntaxWarning("/twice", '{"a":1,"a":2}', '{"a":1,"a":2,}') ?? "", /no comma after/);
});

test("the check of JSON agrees with JSON.parse", () => {
  const { below, some } = seededRandom();
  const valid = JSON.stringify({ a: [1, -2.5e-9, true, null, {}], "b\n": 'é"\\\u0001' }, null, 1);
  for (let round = 0; round < 5000; round += 1) {
    const at = 1 + below(valid.length);
    const inserted = some([...'{}[]",:\\0e.- \t\n\u00a0u'], below(3)).join("");
    const text = valid.slice(0, at) + inserted + valid.slice(at + below(3));
    assert.equal(findSyntaxProblem("JSON", text) === undefined, isJson(text), text);
  }
});

test("colours and line endings lose no character", () => {
  const { some } = seededRandom();
  for (let round = 0; round < 3000; round += 1) {
    const lines = some([..."a1:-#|[]{},\"'\\ \t\n\u2028", ": "], 30).join("").split("\n");
    for (const language of /** @type {const} */ (["JSON", "YAML"])) {
      const joined = colourLines(language, lines).map((tokens) => tokens.map(({ text }) => text).join(""));
      assert.deepEqual(joined, lines);
    }

    const original = some(["a", "b", "\r", "\n", "\r\n"]).join("");
    const edited = some(["a", "b", "\n"]).join("");
    assert.equal(restoreLineEndings(original, withLineFeeds(original)), original);
    assert.equal(withLineFeeds(restoreLineEndings(original, edited)), edited);
  }
});
