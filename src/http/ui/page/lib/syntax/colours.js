// Splits lines of JSON or YAML into tokens that get a colour. Unlike the checks, it looks at one line at a
// time, so that it is quick, and the colours survive while a text is half typed.

/** @typedef {{text: string, colour?: string}} ColouredToken */

const DOUBLE_QUOTED = String.raw`"(?:[^"\\]|\\.)*"?`;
const QUOTED = `${DOUBLE_QUOTED}|'(?:[^']|'')*'?`;

// Each pattern matches a comment, a string in quotes, or text without quotes. Punctuation matches nothing.
const JSON_TOKEN = new RegExp(String.raw`${DOUBLE_QUOTED}|[^\s"[\]{},:]+`, "g");
const YAML_TOKEN = yamlToken("");
const YAML_TOKEN_IN_BRACKETS = yamlToken(String.raw`,[\]{}`);

const LITERAL = /^(?:true|false|null|~|[-+]?\d+(?:\.\d+)?(?:e[-+]?\d+)?)$/i;

/** Matches a line of YAML whose value starts with a bracket. */
const OPENS_BRACKET = /(?:^[\s-]*|: +)[[{]/;

/** Matches a line of YAML that ends with `|` or `>`, so that the indented lines below it are text. */
const OPENS_TEXT = /[:-] +[|>][-+\d]*\s*(?:#.*)?$/;

/** @param {string} separators The characters that end unquoted text, in addition to ": " and " #". */
function yamlToken(separators) {
  const start = String.raw`(?![-?:](?:\s|$))[^\s${separators}]`;
  const rest = String.raw`[^\s:${separators}]|:(?=\S)| +(?=[^\s#:${separators}])`;
  return new RegExp(`#.*|${QUOTED}|${start}(?:${rest})*`, "g");
}

/**
 * Returns the tokens of each line. Together, they contain exactly the text of the line.
 * @param {import("./index.js").Language | undefined} language
 * @param {string[]} lines
 * @returns {ColouredToken[][]}
 */
export function colourLines(language, lines) {
  if (!language) return lines.map((text) => [{ text }]);
  if (language === "JSON") return lines.map((line) => colourLine(line, JSON_TOKEN));

  // While the lines belong to a text after `|` or `>`, this is the column of that text's key or dash.
  let parentColumn = Infinity;
  return lines.map((line) => {
    const indent = line.search(/\S/);
    if (indent < 0 || indent > parentColumn) return [{ text: line, colour: "string" }];

    parentColumn = Infinity;
    if (OPENS_TEXT.test(line) && line[indent] !== "#") {
      parentColumn = line.includes(":") ? line.search(/[^\s-]/) : indent;
    }
    return colourLine(line, OPENS_BRACKET.test(line) ? YAML_TOKEN_IN_BRACKETS : YAML_TOKEN);
  });
}

/**
 * @param {string} line
 * @param {RegExp} pattern
 */
function colourLine(line, pattern) {
  /** @type {ColouredToken[]} */
  const tokens = [];
  let end = 0;
  for (const match of line.matchAll(pattern)) {
    const [text] = match;
    tokens.push({ text: line.slice(end, match.index) });
    end = match.index + text.length;
    tokens.push({ text, colour: colourOf(text, line.slice(end)) });
  }

  tokens.push({ text: line.slice(end) });
  return tokens;
}

/**
 * @param {string} token
 * @param {string} restOfLine
 */
function colourOf(token, restOfLine) {
  if (token.startsWith("#") || token === "---") return "comment";
  if (/^\s*:/.test(restOfLine)) return "name";
  return LITERAL.test(token) ? "literal" : "string";
}
