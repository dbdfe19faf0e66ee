//! Repairs the indentation of YAML lines that continue a list in brackets, a mapping in braces, or a quoted
//! string.
//!
//! ```text
//!   test: [            test: [
//!     "CMD"      ─►      "CMD"
//!   ]                   ]
//! ```
//!
//! The YAML standard requires such lines to be indented further than the name they belong to, and our parser
//! enforces that. Docker Compose, Kubernetes, Ansible and Spring do not, so their files may break the rule.
//! Adding spaces is safe, because leading spaces on these lines are not part of any value.

/// The maximum number of spaces to add, per byte of the file. Without a limit, many short lines below a
/// deeply indented name could exhaust the memory.
const SPACES_PER_BYTE_MAX: usize = 8;

/// Returns `text` with its continuation lines indented as far as YAML requires. Line numbers do not change.
/// Returns `None` if nothing needs indenting, or if it would take too many spaces.
pub(super) fn repair(text: &str) -> Option<String> {
    let mut scanner = IndentScanner::default();
    let mut repaired = String::new();
    let mut spaces_left = text.len().saturating_mul(SPACES_PER_BYTE_MAX);
    for line in text.split_inclusive('\n') {
        let missing = scanner.missing_spaces(line);
        spaces_left = spaces_left.checked_sub(missing)?;
        repaired.extend(std::iter::repeat_n(' ', missing));
        repaired.push_str(line);
    }
    if repaired.len() > text.len() { Some(repaired) } else { None }
}

/// Tracks just enough YAML syntax to tell whether a line begins inside brackets or quotes, and how far it
/// must be indented.
#[derive(Default)]
struct IndentScanner {
    /// Minimum indentation of the value after the last name or dash.
    indentation: usize,
    /// Number of open brackets and braces.
    brackets: usize,
    /// The opening quote character, while the scanner is inside a quoted string.
    quote: Option<u8>,
    /// True inside an unquoted string, or a block that begins with `|` or `>`. Quotes are ordinary characters
    /// there.
    is_in_text: bool,
}

impl IndentScanner {
    /// Scans the next line, and returns how many spaces must be added to its indentation.
    fn missing_spaces(&mut self, line: &str) -> usize {
        // The start or end marker of a document resets the scanner.
        let marker = line.strip_prefix("---").or_else(|| line.strip_prefix("..."));
        if marker.is_some_and(|rest| rest.bytes().next().is_none_or(|next| next.is_ascii_whitespace())) {
            *self = Self::default();
            self.scan(line.as_bytes(), 3);
            return 0;
        }

        let spaces = line.bytes().take_while(|byte| *byte == b' ').count();
        let missing = if line.trim_ascii().is_empty() { 0 } else { self.indentation.saturating_sub(spaces) };
        if self.brackets > 0 || self.quote.is_some() {
            self.scan(line.as_bytes(), spaces);
            return missing;
        }

        // An unquoted string or a block ends at the first line that is not indented far enough.
        self.is_in_text &= missing == 0;
        if !self.is_in_text {
            self.scan(line.as_bytes(), spaces);
        }
        0
    }

    /// Updates the scanner's state with the bytes of `line`, starting at offset `at`.
    fn scan(&mut self, line: &[u8], mut at: usize) {
        // The column at which the current YAML node begins. If a colon follows, the node is the name of a
        // field, and its value must be indented beyond this column.
        let mut node = None;
        while let Some(&byte) = line.get(at) {
            let ends_word = line.get(at + 1).is_none_or(u8::is_ascii_whitespace);
            let is_in_brackets = self.brackets > 0;
            match byte {
                b'\\' if self.quote == Some(b'"') => at += 1,
                _ if self.quote == Some(byte) => self.quote = None,
                _ if self.quote.is_some() => {}
                _ if byte.is_ascii_whitespace() => {}
                b'#' if line[..at].last().is_none_or(u8::is_ascii_whitespace) => return,
                b':' if is_in_brackets => self.is_in_text &= !ends_word,
                b':' if ends_word => {
                    self.indentation = node.take().unwrap_or(at) + 1;
                    self.is_in_text = false;
                }
                b',' if is_in_brackets => self.is_in_text = false,
                b'[' | b'{' if is_in_brackets => {
                    self.brackets += 1;
                    self.is_in_text = false;
                }
                b']' | b'}' if is_in_brackets => {
                    self.brackets -= 1;
                    self.is_in_text = false;
                }
                _ if self.is_in_text => {}
                b'-' | b'?' if ends_word && is_in_brackets => {}
                b'-' | b'?' if ends_word => self.indentation = at + 1,
                _ => {
                    node.get_or_insert(at);
                    at += self.begin_node(byte, &line[at + 1..]);
                }
            }
            at += 1;
        }
    }

    /// Handles the `first` byte of a YAML node. If it starts an anchor (`&name`) or a tag (`!name`), returns
    /// the length of that name in `rest`, so that the caller can skip it. Otherwise returns 0.
    fn begin_node(&mut self, first: u8, rest: &[u8]) -> usize {
        match first {
            b'[' | b'{' => self.brackets = 1,
            b'"' | b'\'' => self.quote = Some(first),
            b'&' | b'!' => {
                return rest.iter().take_while(|byte| !b" \t\r\n,]}".contains(byte)).count();
            }
            _ => self.is_in_text = true,
        }
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_in_brackets_and_quotes_are_indented() {
        for (text, expected) in [
            ("a: [\n\"b\",\n]\n", "a: [\n \"b\",\n ]\n"),
            (
                "- a: &x !!map { # ]\n  b: ']', c: it's\n}\n",
                "- a: &x !!map { # ]\n   b: ']', c: it's\n   }\n",
            ),
            ("a: \"b\\\"\nc\"\nd: 'e''\nf'\n", "a: \"b\\\"\n c\"\nd: 'e''\n f'\n"),
            ("a: |\n  [\nb: [[\n],\n]\n", "a: |\n  [\nb: [[\n ],\n ]\n"),
        ] {
            assert_eq!(repair(text).as_deref(), Some(expected));
        }
    }

    #[test]
    fn brackets_and_quotes_in_texts_and_comments_open_nothing() {
        for text in [
            "a: |\n  b: [\n\n  c: \"\nd: 1\n",
            "- a: >- # b\n    [\n  c: 1\n",
            "a: b [\nc: it's\nd: 1\n",
            "a: b\n  [c\nd: 1\n",
            "a: # [\n# '\nb: 1\n",
            "a: [\n---\nb: 1\n",
        ] {
            assert_eq!(repair(text), None, "{text}");
        }
    }

    #[test]
    fn the_added_spaces_are_limited() {
        assert_eq!(repair(&format!("{}a: [\n{}]\n", " ".repeat(1000), "1,\n".repeat(1000))), None);
    }
}
