//! Replaces each comparison in the source of a template by a call of our own function, because minijinja has
//! no way to change what an operator does.
//!
//! ```text
//!   {% if a and get("/n") + 1 > 10 %}   becomes   {% if a and _compare(get("/n") + 1, '>', 10) %}
//! ```
//!
//! This needs no parser. A comparison reaches from one *separator* to the next: a bracket around it, or one of
//! the few tokens that bind less tightly, such as `and` or a comma. All line numbers stay the same.

use std::mem;

use super::compare::FUNCTION;

/// Returns `source` with its comparisons replaced. minijinja must have accepted its syntax.
pub(super) fn replace_comparisons(source: &str) -> String {
    let mut output = String::new();
    let mut rest = source;
    while let Some(start) = rest.find('{') {
        output += take(&mut rest, start);
        if let Some(len) = literal_len(rest) {
            output += take(&mut rest, len);
        } else {
            output += &replace_in_tag(&mut rest);
        }
    }
    output + rest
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
    text.strip_prefix(['-', '+']).unwrap_or(text)
}

/// Takes the tag at the start of `rest`, up to its closing delimiter, and returns its new text.
fn replace_in_tag(rest: &mut &str) -> String {
    let is_statement = rest.starts_with("{%");
    let end = if is_statement { "%}" } else { "}}" };
    let mut level = BracketLevel::default();
    level.done += take(rest, rest.len() - without_space_control(&rest[2..]).len());

    // The first `in` of a loop is no operator.
    let mut awaits_loop_items = false;
    if is_statement {
        let keyword = take_token(rest);
        awaits_loop_items = keyword.trim_ascii_start() == "for";
        level.done += keyword;
    }

    let mut outer_levels = Vec::new();
    // A word such as `if` is a keyword only after an operand. Elsewhere it is a name, as in `route.if`.
    let mut follows_operand = false;
    while !rest.is_empty() {
        if outer_levels.is_empty() && without_space_control(rest.trim_ascii_start()).starts_with(end) {
            break;
        }

        let text = take_token(rest);
        let token = text.trim_ascii_start();
        let space = &text[..text.len() - token.len()];
        match (token, mem::take(&mut follows_operand)) {
            ("(" | "[" | "{", _) => {
                level.current += text;
                outer_levels.push(mem::take(&mut level));
            }
            (")" | "]" | "}", _) => {
                level.separate(text);
                let inner = mem::replace(&mut level, outer_levels.pop().unwrap_or_default());
                level.current += &inner.done;
                follows_operand = true;
            }
            ("in", _) if awaits_loop_items => {
                awaits_loop_items = false;
                level.separate(text);
            }
            ("," | ":" | "=", _) | ("and" | "or" | "if" | "else" | "recursive", true) => level.separate(text),
            ("==" | "!=" | "<" | "<=" | ">" | ">=", _) | ("in", true) => level.compare(space, token),
            ("not", true) => {
                let space_before_in = take_token(rest).trim_end_matches("in");
                level.compare(&[space, space_before_in].concat(), "not in");
            }
            ("not", false) if level.current.is_empty() => level.separate(text),
            ("is", true) => level.current += text,
            ("not", false) if level.current.ends_with("is") => level.current += text,
            _ => {
                level.current += text;
                follows_operand = token.starts_with(|first| is_in_word(first) || matches!(first, '"' | '\''));
            }
        }
    }
    level.separate("");
    level.done
}

/// The new text of a tag, or of what is between two brackets in it.
#[derive(Default)]
struct BracketLevel {
    /// The text up to and including the last separator.
    done: String,
    /// The text since then.
    current: String,
    is_comparison: bool,
}

impl BracketLevel {
    fn compare(&mut self, space: &str, operator: &str) {
        self.current.extend([",", space, "'", operator, "',"]);
        self.is_comparison = true;
    }

    fn separate(&mut self, separator: &str) {
        let current = mem::take(&mut self.current);
        if mem::take(&mut self.is_comparison) {
            self.done.extend([" ", FUNCTION, "(", &current, ")"]);
        } else {
            self.done += &current;
        }
        self.done += separator;
    }
}

/// Takes a string, a number, a word or a sign from the start of `rest`, with the white space before it.
fn take_token<'a>(rest: &mut &'a str) -> &'a str {
    let text = rest.trim_ascii_start();
    let len = match text.chars().next() {
        None => 0,
        Some(quote @ ('"' | '\'')) => string_len(text, quote),
        Some('=' | '!' | '<' | '>') if text[1..].starts_with('=') => 2,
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
