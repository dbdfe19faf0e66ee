//! Splits the source of a template into tags, and their code into tokens. minijinja must have accepted the
//! syntax, which also bounds the nesting of brackets.

/// The words that are keywords after an operand. Elsewhere they are names, as in `route.if`.
const INFIX_WORDS: [&str; 8] = ["and", "else", "if", "in", "is", "not", "or", "recursive"];

/// A `{{ … }}` or a `{% … %}`.
pub(super) struct Tag<'a> {
    /// The source between the tokens of the previous tag and those of this tag.
    pub(super) before: &'a str,
    /// The first word of a statement, such as `if`. It is the end of `before`, and is empty for `{{ … }}`.
    pub(super) keyword: &'a str,
    pub(super) line: usize,
    pub(super) tokens: Vec<Token<'a>>,
}

/// A string, a number, a word, a symbol, or a pair of brackets with their content.
pub(super) struct Token<'a> {
    /// The white space before the token.
    pub(super) space: &'a str,
    /// The token itself, or its opening bracket.
    pub(super) text: &'a str,
    /// The tokens between the brackets.
    pub(super) inner: Vec<Self>,
    /// The closing bracket, with the white space before it.
    pub(super) close: &'a str,
    pub(super) follows_operand: bool,
}

impl Token<'_> {
    /// Returns true if the token is one of `operators`, and has a left operand.
    pub(super) fn is_infix(&self, operators: &[&str]) -> bool {
        self.follows_operand && operators.contains(&self.text)
    }

    pub(super) fn is_literal(&self) -> bool {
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
pub(super) fn tags(source: &str) -> (Vec<Tag<'_>>, &str) {
    let mut tags = Vec::new();
    let mut line = 1;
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
        line += before.matches('\n').count();

        let tokens = take_tokens(&mut rest, if is_statement { "%}" } else { "}}" });
        tags.push(Tag { before, keyword, line, tokens });
        line += take_until(&mut after_last_tag, rest).matches('\n').count();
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
    text.strip_prefix(['-', '+']).unwrap_or(text)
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
