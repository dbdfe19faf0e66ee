//! Indents the lines that continue a list in brackets, a mapping in braces, or a text in quotes.
//!
//! ```text
//!   test: [            test: [
//!     "CMD"      ─►      "CMD"
//!   ]                   ]
//! ```
//! YAML requires such lines to be indented more than their name, and so does the parser. The readers of Compose,
//! Kubernetes, Ansible and Spring do not. Spaces at the start of these lines are no part of any value.

/// Maximum number of added spaces per byte of the file. Many short lines below a deep name could fill the memory.
const SPACES_PER_BYTE_MAX: usize = 8;

/// Returns `text` with the missing spaces. Each line keeps its number. `None` if no space is missing, or too many.
pub(super) fn completed(text: &str) -> Option<String> {
    let (mut scanner, mut completed) = (Scanner::default(), String::new());
    let mut spaces_left = text.len().saturating_mul(SPACES_PER_BYTE_MAX);
    for line in text.split_inclusive('\n') {
        let missing = scanner.missing_spaces(line);
        spaces_left = spaces_left.checked_sub(missing)?;
        completed.extend(std::iter::repeat_n(' ', missing));
        completed.push_str(line);
    }
    (completed.len() > text.len()).then_some(completed)
}

/// State between two bytes of a file.
#[derive(Default)]
struct Scanner {
    /// Minimum indentation of the value after the last name or dash.
    indentation: usize,
    /// Number of open brackets and braces.
    brackets: usize,
    quote: Option<u8>,
    /// Whether a text without quotes, or a block after `|` or `>`, has begun. Quotes in it are ordinary characters.
    is_in_text: bool,
}

impl Scanner {
    /// Scans the next line, and returns the number of spaces that it lacks.
    fn missing_spaces(&mut self, line: &str) -> usize {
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
        self.is_in_text &= missing == 0;
        if !self.is_in_text {
            self.scan(line.as_bytes(), spaces);
        }
        0
    }

    fn scan(&mut self, line: &[u8], mut at: usize) {
        // Column of the node that a colon would turn into a name.
        let mut node = None;
        while let Some(&byte) = line.get(at) {
            let ends_word = line.get(at + 1).is_none_or(u8::is_ascii_whitespace);
            let is_in_brackets = self.brackets > 0;
            match byte {
                b'\\' if self.quote == Some(b'"') => at += 1,
                _ if self.quote.is_some() => self.quote = self.quote.filter(|quote| *quote != byte),
                _ if byte.is_ascii_whitespace() => {}
                b'#' if line[..at].last().is_none_or(u8::is_ascii_whitespace) => return,
                b':' if is_in_brackets => self.is_in_text &= !ends_word,
                b':' if ends_word => {
                    (self.indentation, self.is_in_text) = (node.take().unwrap_or(at) + 1, false);
                }
                b',' if is_in_brackets => self.is_in_text = false,
                b'[' | b'{' if is_in_brackets => {
                    (self.brackets, self.is_in_text) = (self.brackets + 1, false)
                }
                b']' | b'}' if is_in_brackets => {
                    (self.brackets, self.is_in_text) = (self.brackets - 1, false)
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

    /// Handles the `first` byte of a node. Returns the number of bytes to skip in `rest`: those of an anchor or a tag.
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
            assert_eq!(completed(text).as_deref(), Some(expected));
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
            assert_eq!(completed(text), None, "{text}");
        }
    }

    #[test]
    fn the_added_spaces_are_limited() {
        assert_eq!(completed(&format!("{}a: [\n{}]\n", " ".repeat(1000), "1,\n".repeat(1000))), None);
    }
}
