// Recognises values that are JSON or YAML, and tells whether an edit breaks them.

import { withLineFeeds } from "../bytes.js";
import { checkJson } from "./json.js";
import { checkYaml } from "./yaml.js";

/** @typedef {"JSON" | "YAML"} Language */

/** Matches the names of files that are not YAML, although their content can look like it. */
const OTHER_FORMAT = /\.(?:txt|md|rst|log|csv|ini|toml|env|properties|sh|py|html|j2|tpl|tmpl)$/i;

/**
 * Returns the language of a value. The extension of the key decides, and otherwise the text must be valid.
 * @param {string} key
 * @param {string} text
 * @returns {Language | undefined}
 */
export function languageOf(key, text) {
  if (/\.json$/i.test(key)) return "JSON";
  if (/\.ya?ml$/i.test(key)) return "YAML";

  // A lone number or string is valid JSON too, but replacing it by a word is not an error.
  if (/^\s*[[{]/.test(text)) return isParsable(findSyntaxProblem("JSON", text)) ? "JSON" : undefined;
  if (OTHER_FORMAT.test(key)) return undefined;

  const { problem, isStructured } = checkYaml(withLineFeeds(text));
  return isStructured && isParsable(problem) ? "YAML" : undefined;
}

/**
 * Returns the first syntax error in a text, if any. Its offset counts each line end as one character.
 * @param {Language} language
 * @param {string} original
 */
export function findSyntaxProblem(language, original) {
  const text = withLineFeeds(original);
  const problem = language === "JSON" ? checkJson(text) : checkYaml(text).problem;
  return problem && { ...problem, place: describePlace(text, problem.offset) };
}

/**
 * Returns a message if a value was valid JSON or YAML and an edit breaks it, and otherwise `null`. A new key
 * is checked if its extension names the language. The message does not quote the value.
 * @param {string} key
 * @param {string | undefined} before `undefined` if the key is new, or its value is not text.
 * @param {string | undefined} after `undefined` if the key is deleted, or its value is not text.
 */
export function syntaxWarning(key, before, after) {
  if (after === undefined) return null;

  const language = languageOf(key, before ?? "");
  const problem = language && findSyntaxProblem(language, after);
  if (!language || !problem) return null;

  const details = `${problem.place}: ${problem.reason}`;
  if (!before) return `This is not valid ${language}. ${details}`;

  const earlier = findSyntaxProblem(language, before);
  const isWorse = !earlier || (isParsable(earlier) && !isParsable(problem));
  return isWorse ? `This is no longer valid ${language}. ${details}` : null;
}

/**
 * Describes a position, as in "Line 3, column 14".
 * @param {string} text
 * @param {number} offset
 */
export function describePlace(text, offset) {
  const lines = text.slice(0, offset).split("\n");
  return `Line ${lines.length}, column ${lines[lines.length - 1].length + 1}`;
}

/** @param {import("./scanner.js").SyntaxProblem} [problem] */
function isParsable(problem) {
  return !problem || Boolean(problem.isDuplicate);
}
