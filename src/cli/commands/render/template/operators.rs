//! Adds calls of our own functions to the source of a template, because minijinja has no way to change what an
//! operator or a condition does.
//!
//! ```text
//!   {% if a and n * 2 > 10 %}   becomes   {% if _condition(a) and _compare(_factor(n) * 2, '>', 10) %}
//! ```
//!
//! Each method of [`TagWriter`] splits its tokens at the operators of one precedence, and passes the parts on to
//! the next method. All line numbers stay the same.
//!
//! [`tags`] first splits the source into tags, and their code into tokens. minijinja must have accepted the
//! syntax, which also bounds the nesting of brackets.

use super::{operands, switches};

const COMPARISONS: [&str; 8] = ["==", "!=", "<", "<=", ">", ">=", "not", "in"];
const CALCULATIONS: [&str; 8] = ["+", "-", "~", "*", "/", "//", "%", "**"];

/// The words that are keywords after an operand. Elsewhere they are names, as in `route.if`.
const INFIX_WORDS: [&str; 8] = ["and", "else", "if", "in", "is", "not", "or", "recursive"];

/// Returns the new source. `has_variables` is true with `--vars`.
pub(super) fn rewrite(source: &str, has_variables: bool) -> String {
    let (tags, end) = tags(source);
    let mut output = String::new();
    for (position, tag) in tags.iter().enumerate() {
        output += tag.before;
        let mut writer = TagWriter { output: &mut output, has_variables };
        match tag.keyword {
            "if" | "elif" => {
                let printed = printed_in_branch(&tags[position + 1..]);
                writer.list(&tag.tokens, Usage::Condition { printed: &printed });
            }
            "for" => {
                // The first `in` of a loop is not an operator.
                let start = tag.tokens.iter().position(|token| token.text == "in").map_or(0, |at| at + 1);
                writer.copy(&tag.tokens[..start]);
                writer.list(&tag.tokens[start..], Usage::Value);
            }
            _ => writer.list(&tag.tokens, Usage::Value),
        }
    }
    output + end
}

/// Returns the expressions that `tags` print, up to the end of the current branch of an `if`.
fn printed_in_branch<'a>(tags: &'a [Tag<'a>]) -> Vec<&'a [Token<'a>]> {
    let mut printed = Vec::new();
    let mut depth = 0;
    for tag in tags {
        match tag.keyword {
            "elif" | "else" | "endif" if depth == 0 => break,
            "if" | "for" => depth += 1,
            "endif" | "endfor" => depth -= 1,
            "" => printed.push(&tag.tokens[..]),
            _ => {}
        }
    }
    printed
}

/// What the result of an expression is used for.
#[derive(Clone, Copy)]
enum Usage<'a> {
    Value,
    /// The left side of an `or` that selects a value.
    FirstChoice,
    /// The left side of an `or` that ends with a literal default, as in `ssl or "on"`. A stored `off` is a value here.
    BeforeDefault,
    /// Only the truth of the result matters. If it is true, the expressions in `printed` are printed.
    Condition {
        printed: &'a [&'a [Token<'a>]],
    },
}

/// Writes the new code of one tag.
struct TagWriter<'a> {
    output: &'a mut String,
    /// Whether a plain name can be a key. Otherwise, an undefined name is a mistake even in a condition.
    has_variables: bool,
}

impl TagWriter<'_> {
    /// Writes the content of a tag or of brackets, which may be several expressions.
    fn list(&mut self, tokens: &[Token<'_>], usage: Usage<'_>) {
        let is_separator = |token: &Token<'_>| match token.text {
            "," | ":" | "=" => true,
            "recursive" => token.follows_operand,
            "*" | "**" => !token.follows_operand,
            _ => false,
        };
        for (part, separator) in split(tokens, is_separator) {
            self.conditional(part, usage);
            self.copy(separator);
        }
    }

    /// Writes `a if b else c`.
    fn conditional(&mut self, tokens: &[Token<'_>], usage: Usage<'_>) {
        let mut before_if = None;
        for (part, keyword) in split(tokens, |token| token.is_infix(&["if", "else"])) {
            match before_if {
                Some(value) => self.logic(part, Usage::Condition { printed: &[value] }),
                None => self.logic(part, usage),
            }
            self.copy(keyword);
            before_if = if text_of(keyword) == "if" { Some(part) } else { None };
        }
    }

    /// Writes `a and not b or c`.
    fn logic(&mut self, tokens: &[Token<'_>], usage: Usage<'_>) {
        let has_default = ends_with_default(tokens);
        for (part, operator) in split(tokens, |token| token.is_infix(&["and", "or"])) {
            let negations = part.iter().take_while(|token| token.text == "not").count();
            let usage = match (usage, text_of(operator)) {
                _ if negations > 0 => Usage::Condition { printed: &[] },
                (Usage::Value | Usage::FirstChoice | Usage::BeforeDefault, "and") => {
                    Usage::Condition { printed: &[] }
                }
                (Usage::Value, "or") if has_default => Usage::BeforeDefault,
                (Usage::Value, "or") => Usage::FirstChoice,
                _ => usage,
            };
            self.copy(&part[..negations]);
            self.operand(&part[negations..], usage);
            self.copy(operator);
        }
    }

    /// Writes an expression that has no logical operators outside of brackets.
    fn operand(&mut self, tokens: &[Token<'_>], usage: Usage<'_>) {
        if tokens.iter().any(|token| token.is_infix(&COMPARISONS)) {
            return self.comparison(tokens);
        }
        if let [group] = tokens
            && group.text == "("
        {
            return self.token(group, usage);
        }
        if !is_computed(tokens) {
            return self.calculation(tokens);
        }
        if let Some((tested, test)) = split_none_test(tokens) {
            self.optional(tested);
            return self.copy(test);
        }

        let (function, end) = match usage {
            Usage::Value => return self.calculation(tokens),
            Usage::BeforeDefault => return self.optional(tokens),
            Usage::FirstChoice => (switches::FIRST_CHOICE, ")[0]"),
            Usage::Condition { printed } if printed.iter().any(|expression| prints(expression, tokens)) => {
                (switches::PRINTED_CONDITION, ")")
            }
            Usage::Condition { .. } => (switches::CONDITION, ")"),
        };
        self.output.extend([" ", function, "("]);
        self.optional(tokens);
        self.output.push_str(end);
    }

    /// Writes an operand that is `none` if it names a missing key.
    fn optional(&mut self, tokens: &[Token<'_>]) {
        if is_lookup(tokens) && (self.has_variables || tokens.len() > 1) {
            self.call_boxed(switches::OPTIONAL, tokens);
        } else {
            self.calculation(tokens);
        }
    }

    /// Writes `a < b <= c`.
    fn comparison(&mut self, tokens: &[Token<'_>]) {
        self.output.extend([" ", operands::COMPARE, "("]);
        for (part, operator) in split(tokens, |token| token.is_infix(&COMPARISONS)) {
            self.calculation(part);
            let Some(operator) = operator else { break };
            self.output.push_str(operator.space);
            match operator.text {
                "not" => {}
                "in" if part.is_empty() => self.output.push_str(",'not in',"),
                text => self.output.extend([",'", text, "',"]),
            }
        }
        self.output.push(')');
    }

    /// Writes `a + b * c`.
    fn calculation(&mut self, tokens: &[Token<'_>]) {
        let parts = || split(tokens, |token| token.is_infix(&CALCULATIONS));
        // With a text such as `":"` among the operands, the author means to concatenate.
        let mut operator_before = "";
        let concatenates = parts().any(|(part, operator)| {
            let operators = [std::mem::replace(&mut operator_before, text_of(operator)), text_of(operator)];
            is_text(part) && operators.contains(&"+")
        });

        let mut previous_operator = "";
        for (part, operator) in parts() {
            let operators = [previous_operator, text_of(operator)];
            if !is_computed(part) {
                self.copy(part);
            } else if operators.contains(&"*") {
                self.call(operands::FACTOR, part);
            } else if operators.contains(&"+") && !concatenates {
                self.call_boxed(operands::SUMMAND, part);
            } else {
                self.copy(part);
            }
            self.copy(operator);
            previous_operator = text_of(operator);
        }
    }

    fn call(&mut self, function: &str, argument: &[Token<'_>]) {
        self.output.extend([" ", function, "("]);
        self.calculation(argument);
        self.output.push(')');
    }

    /// Like [`Self::call`], for a function that returns its result as the only item of a list. minijinja charges
    /// for each item of a result, so returning a long list directly would exhaust the fuel of a loop.
    fn call_boxed(&mut self, function: &str, argument: &[Token<'_>]) {
        self.call(function, argument);
        self.output.push_str("[0]");
    }

    /// Writes `tokens`, and changes only what is between brackets.
    fn copy<'t>(&mut self, tokens: impl IntoIterator<Item = &'t Token<'t>>) {
        for token in tokens {
            self.token(token, Usage::Value);
        }
    }

    fn token(&mut self, token: &Token<'_>, usage: Usage<'_>) {
        self.output.extend([token.space, token.text]);
        self.list(&token.inner, usage);
        self.output.push_str(token.close);
    }
}

/// Splits `tokens` into parts, each with the operator that follows it.
fn split<'a>(
    tokens: &'a [Token<'a>],
    is_operator: fn(&Token<'_>) -> bool,
) -> impl Iterator<Item = (&'a [Token<'a>], Option<&'a Token<'a>>)> {
    tokens.split_inclusive(is_operator).map(move |part| match part {
        [operand @ .., last] if is_operator(last) => (operand, Some(last)),
        _ => (part, None),
    })
}

fn text_of<'a>(operator: Option<&Token<'a>>) -> &'a str {
    operator.map_or("", |operator| operator.text)
}

/// Returns true if `operand` may be a stored value. A literal needs no check, because its author chose its type.
fn is_computed(operand: &[Token<'_>]) -> bool {
    operand.first().is_some_and(|first| !first.is_literal())
}

/// Returns true if `operand` only looks a value up, as `db.port` and `tree("/app")["port"]` do.
fn is_lookup(operand: &[Token<'_>]) -> bool {
    let is_step = |token: &Token<'_>| {
        matches!(token.text, "." | "(" | "[")
            || token.text.starts_with(is_in_word) && !token.is_infix(&["is"])
    };
    is_computed(operand) && operand.iter().all(is_step)
}

/// Splits `a.b is none` or `a.b is not none` into the lookup and the test.
fn split_none_test<'a>(operand: &'a [Token<'a>]) -> Option<(&'a [Token<'a>], &'a [Token<'a>])> {
    let (tested, test) = operand.split_at(operand.iter().position(|token| token.is_infix(&["is"]))?);
    let is_none_test =
        matches!(Vec::from_iter(test.iter().map(|token| token.text))[..], [_, "none"] | [_, "not", "none"]);
    (is_none_test && is_lookup(tested)).then_some((tested, test))
}

/// Returns true if `expression` ends with `or` and a string or a number.
fn ends_with_default(expression: &[Token<'_>]) -> bool {
    matches!(expression, [.., operator, last] if operator.is_infix(&["or"]) && last.is_literal())
}

/// Returns true if `expression` prints the value that `condition` tests, apart from filters and concatenated text.
fn prints(expression: &[Token<'_>], condition: &[Token<'_>]) -> bool {
    let tested = condition.split(|token| token.text == "|").next();
    expression.split(|token| token.is_infix(&["|", "~", "+"])).any(|part| Some(part) == tested)
}

/// Returns true if `operand` is a string literal, or ends with the filter `string`.
fn is_text(operand: &[Token<'_>]) -> bool {
    match operand {
        [only] => only.text.starts_with(['"', '\'']),
        [.., bar, filter] => bar.text == "|" && filter.text == "string",
        [] => false,
    }
}

/// A `{{ … }}` or a `{% … %}`.
struct Tag<'a> {
    /// The source between the tokens of the previous tag and those of this tag.
    before: &'a str,
    /// The first word of a statement, such as `if`. It is the end of `before`, and is empty for `{{ … }}`.
    keyword: &'a str,
    tokens: Vec<Token<'a>>,
}

/// A string, a number, a word, a symbol, or a pair of brackets with their content.
struct Token<'a> {
    /// The white space before the token.
    space: &'a str,
    /// The token itself, or its opening bracket.
    text: &'a str,
    /// The tokens between the brackets.
    inner: Vec<Self>,
    /// The closing bracket, with the white space before it.
    close: &'a str,
    follows_operand: bool,
}

impl Token<'_> {
    /// Returns true if the token is one of `operators`, and has a left operand.
    fn is_infix(&self, operators: &[&str]) -> bool {
        self.follows_operand && operators.contains(&self.text)
    }

    fn is_literal(&self) -> bool {
        self.text.starts_with(|first| matches!(first, '"' | '\'' | '0'..='9'))
    }
}

/// Tokens are equal if they differ only in white space.
impl PartialEq for Token<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text && self.inner == other.inner
    }
}

/// Returns the tags of `source`, and the source after the tokens of the last tag.
fn tags(source: &str) -> (Vec<Tag<'_>>, &str) {
    let mut tags = Vec::new();
    let mut after_last_tag = source;
    let mut rest = source;
    while let Some(start) = rest.find('{') {
        take(&mut rest, start);
        if let Some(len) = literal_len(rest) {
            take(&mut rest, len);
            continue;
        }

        let is_statement = rest.starts_with("{%");
        rest = without_space_control(&rest[2..]);
        let keyword = if is_statement { take_token(&mut rest).trim_ascii_start() } else { "" };
        let before = take_until(&mut after_last_tag, rest);

        let tokens = take_tokens(&mut rest, if is_statement { "%}" } else { "}}" });
        tags.push(Tag { before, keyword, tokens });
        take_until(&mut after_last_tag, rest);
    }
    (tags, after_last_tag)
}

/// `text` begins with a brace. Returns the length of what has to be copied unchanged: a comment, a raw block,
/// or just the brace. Returns `None` if a tag with code begins here.
fn literal_len(text: &str) -> Option<usize> {
    if let Some(comment) = text.strip_prefix("{#") {
        return Some(comment.find("#}").map_or(text.len(), |len| len + "{##}".len()));
    }
    if starts_with_tag(text, "raw") {
        let mut tags = text.match_indices("{%").map(|(start, _)| start);
        return Some(tags.find(|start| starts_with_tag(&text[*start..], "endraw")).unwrap_or(text.len()));
    }
    if text.starts_with("{{") || text.starts_with("{%") { None } else { Some(1) }
}

/// Returns true if `text` begins with a tag that contains only the word `name`.
fn starts_with_tag(text: &str, name: &str) -> bool {
    let Some(inside) = text.strip_prefix("{%") else { return false };
    let after_name = without_space_control(inside).trim_ascii_start().strip_prefix(name);
    after_name.is_some_and(|rest| without_space_control(rest.trim_ascii_start()).starts_with("%}"))
}

/// Skips the sign that may follow the start of a tag or precede its end, as in `{%- … -%}`.
fn without_space_control(text: &str) -> &str {
    text.trim_prefix(['-', '+'])
}

/// Takes tokens from `rest`, up to the delimiter or bracket `end`.
fn take_tokens<'a>(rest: &mut &'a str, end: &str) -> Vec<Token<'a>> {
    let mut tokens: Vec<Token<'a>> = Vec::new();
    let mut follows_operand = false;
    while !rest.is_empty() && !without_space_control(rest.trim_ascii_start()).starts_with(end) {
        let space = take_until(rest, rest.trim_ascii_start());
        let mut token =
            Token { space, text: take_token(rest), inner: Vec::new(), close: "", follows_operand };

        if let Some((_, close)) =
            [("(", ")"), ("[", "]"), ("{", "}")].iter().find(|(open, _)| *open == token.text)
        {
            token.inner = take_tokens(rest, close);
            token.close = take_token(rest);
            follows_operand = true;
        } else if token.text == "not" {
            // Both words of `not in` count as following the operand, and `a.not` is an operand itself.
            follows_operand |= tokens.last().is_some_and(|previous| previous.text == ".");
        } else if token.is_infix(&INFIX_WORDS) {
            follows_operand = false;
        } else {
            follows_operand = token.is_literal() || token.text.starts_with(is_in_word);
        }
        tokens.push(token);
    }
    tokens
}

/// Takes a string, a number, a word or a symbol from the start of `rest`, with the white space before it.
fn take_token<'a>(rest: &mut &'a str) -> &'a str {
    let text = rest.trim_ascii_start();
    let len = match text.chars().next() {
        None => 0,
        Some(quote @ ('"' | '\'')) => string_len(text, quote),
        Some('=' | '!' | '<' | '>') if text[1..].starts_with('=') => 2,
        Some(sign @ ('*' | '/')) if text[1..].starts_with(sign) => 2,
        Some('0'..='9') => text.find(|next| !is_in_word(next) && next != '.').unwrap_or(text.len()),
        Some(first) if is_in_word(first) => text.find(|next| !is_in_word(next)).unwrap_or(text.len()),
        Some(sign) => sign.len_utf8(),
    };
    take(rest, rest.len() - text.len() + len)
}

/// Returns the length of the string at the start of `text`, including both quotes.
fn string_len(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    for (position, character) in text.char_indices().skip(1) {
        if character == quote && !is_escaped {
            return position + 1;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text.len()
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn take<'a>(rest: &mut &'a str, len: usize) -> &'a str {
    let (taken, after) = rest.split_at(len);
    *rest = after;
    taken
}

/// Takes from `rest` until only its suffix `remainder` is left.
fn take_until<'a>(rest: &mut &'a str, remainder: &str) -> &'a str {
    take(rest, rest.len() - remainder.len())
}
