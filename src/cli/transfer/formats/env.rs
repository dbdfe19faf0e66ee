//! `.env` files: a name, `=` and a value on each line.
//!
//! The parser is written by hand, so that a value depends only on the file. Existing libraries expand `$HOME` in
//! a value from the environment of their own process, and offer no way to turn that off.

use std::collections::HashMap;

use super::names::{Shape, Spelling};
use super::{FileContent, has_windows_path, text_of, variables};
use crate::cli::terminal;
use crate::cli::transfer::document::{Children, Document, Expansion, FormatError, add};
use crate::typed::convert::names::decode;

const REFERENCE_ERROR: &str = "the value has a reference other than ${NAME} or $NAME for a name in an earlier line; write \
    the value itself, or use single quotes if you mean the literal text";

/// The maximum total size of the values that the references in a file repeat. Without a limit, a few lines could
/// exhaust the memory.
const REPEATED_BYTES_MAX: usize = 64 << 20;

/// The maximum distance between the start of a hash, such as `$6$rounds=5000$salt$`, and its last `$`.
const HASH_PREFIX_BYTES_MAX: usize = 256;

/// Parses a `.env` file. If a prefix is given, either as `prefix` or in a comment that `export` wrote,
/// `PREFIX__DB__URL` becomes the key `db/url`. Otherwise, each variable becomes a key of the same name.
pub(super) fn read(text: &str, prefix: Option<&str>, spelling: Spelling) -> Result<FileContent, FormatError> {
    let mut expansions = Vec::new();
    let pairs = assignments(text, &mut expansions)?;
    let prefix = prefix.or_else(|| variables::from_comments(text));
    let recorded = variables::recorded_keys(text);
    let (children, notes) = match prefix {
        Some(prefix) => variables::keys(pairs, prefix, &recorded, spelling)?,
        None => flat_keys(pairs, &recorded, spelling)?,
    };
    let document = if children.is_empty() { None } else { Some(Document::Directory(children)) };
    Ok(FileContent {
        document,
        notes,
        expansions,
        has_variable_names: prefix.is_some(),
        ..FileContent::default()
    })
}

/// Turns each variable into a key of the same name. Also returns a note that suggests `--env-prefix` if a
/// name looks like a path, as `APP__DB__URL` does.
fn flat_keys(
    pairs: Vec<(String, String)>,
    recorded: &[String],
    spelling: Spelling,
) -> Result<(Children, Vec<String>), FormatError> {
    let note = pairs.iter().find_map(|(name, _)| {
        let prefix = crate::cli::args::env_prefix(name.split_once("__")?.0).ok()?;
        let name = terminal::name(name);
        Some(format!("a name such as {name} is one key; use --env-prefix {prefix} to read it as a path"))
    });
    let recorded: HashMap<_, _> = recorded.iter().map(|name| (decode(name), name)).collect();
    let mut children = Children::new();
    for (name, value) in pairs {
        let name = match recorded.get(name.as_str()) {
            Some(&stored) => stored.clone(),
            None => spelling.stored_path(&name, Shape::Other).into_owned(),
        };
        add(&mut children, name, Document::text(value))?;
    }
    Ok((children, note.into_iter().collect()))
}

/// Returns the name and the value of each `NAME=value`. A quoted value may span several lines. Each value with references
/// is added to `expansions`.
fn assignments(text: &str, expansions: &mut Vec<Expansion>) -> Result<Vec<(String, String)>, FormatError> {
    let line_at = |offset: usize| text[..offset].matches('\n').count() + 1;
    let mut assignments: Vec<(String, String)> = Vec::new();
    // For each name, its offset in `text` and its position in `assignments`.
    let mut first_lines: HashMap<&str, (usize, usize)> = HashMap::new();
    let mut repeated_bytes = 0;
    let mut rest = text;
    // Skip byte order marks like white space. They occur in the middle of a file that was joined from several
    // with `cat`.
    while let Some(start) = rest.find(|character: char| !character.is_whitespace() && character != '\u{feff}')
    {
        rest = &rest[start..];
        let line = rest.lines().next().unwrap_or_default();
        if line.starts_with('#') {
            rest = &rest[line.len()..];
            continue;
        }

        let at = text.len() - rest.len();
        let failed = |what: &str| FormatError::new(format_args!("line {}: {what}", line_at(at)));
        let (name, _) = line.split_once('=').ok_or_else(|| failed("there is no =; write NAME=value"))?;
        let value = &rest[name.len() + 1..];
        let name = name.trim_end();
        let exported = name.strip_prefix("export").filter(|name| name.starts_with(char::is_whitespace));
        let name = exported.map_or(name, str::trim_start);
        if name.is_empty() {
            return Err(failed("a name is empty; write NAME=value"));
        }
        if !is_valid_name(name) {
            // The line may be a command of a shell script, or `set A=1` from a Windows batch file.
            return Err(failed("a name has a space, a # or a quote; write NAME=value"));
        }

        let earlier =
            |name: &str| first_lines.get(name).map(|&(_, position)| assignments[position].1.as_str());
        let mut references =
            References { earlier: &earlier, repeated_bytes: &mut repeated_bytes, parts: Vec::new() };
        let ParsedValue { value, after } = parse_value(value, &mut references).map_err(failed)?;
        rest = after;
        if !references.parts.is_empty() {
            expansions.push(Expansion { value: value.clone(), parts: references.parts });
        }
        match first_lines.get(name) {
            None => {
                first_lines.insert(name, (at, assignments.len()));
                assignments.push((name.to_owned(), value));
            }
            Some(&(_, position)) if assignments[position].1 == value => {}
            Some(&(first, _)) => {
                let name = terminal::name(name);
                return Err(failed(&format!(
                    "{name} has another value in line {}; remove one",
                    line_at(first)
                )));
            }
        }
    }
    Ok(assignments)
}

/// Returns whether `name` can be used as a variable name in a `.env` file.
pub(super) fn is_valid_name(name: &str) -> bool {
    !name.contains(|character: char| character.is_whitespace() || "=#\"'`\u{feff}".contains(character))
}

/// The right-hand side of an assignment in a `.env` file.
struct ParsedValue<'a> {
    value: String,
    /// The rest of the file, starting at the end of the value's last line.
    after: &'a str,
}

/// Parses the quoted or unquoted value at the start of `text`.
fn parse_value<'a>(
    text: &'a str,
    references: &mut References<'_, '_>,
) -> Result<ParsedValue<'a>, &'static str> {
    let line = text.lines().next().unwrap_or_default();
    let Some(quote @ ('"' | '\'' | '`')) = line.trim_start().chars().next() else {
        // Reject a line continuation. A backslash directly after other text is allowed, because it may be the
        // end of a Windows path.
        if line.strip_suffix('\\').is_some_and(|before| before.is_empty() || before.ends_with([' ', '\t'])) {
            return Err("the value continues on the next line; write it on one line, or in quotes");
        }
        let typed = line[..comment_start(line)].trim();
        return Ok(ParsedValue { value: unquoted_value(typed, references)?, after: &text[line.len()..] });
    };

    // A quoted value extends to the closing quote, which may be on a later line.
    let text = text.trim_start();
    let mut value = String::new();
    let mut characters = text[1..].char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            _ if character == quote => {
                let after = &text[1 + at + 1..];
                let line = after.lines().next().unwrap_or_default();
                if !line.trim().is_empty() && !line.trim_start().starts_with('#') {
                    return Err("there is text after the closing quote");
                }
                if quote == '"' && is_garbled_path(&text[1..=at]) {
                    return Err(
                        "the value has a Windows path, but in double quotes a backslash begins an escape; use \
                                single quotes",
                    );
                }
                return Ok(ParsedValue { value, after: &after[line.len()..] });
            }
            '\\' if quote == '"' => match characters.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, same @ ('"' | '\\' | '$' | '`'))) => value.push(same),
                Some((_, other)) => value.extend(['\\', other]),
                None => break,
            },
            '$' if quote != '\'' => {
                let (before, rest) = text[1..].split_at(at);
                let len = references.replace(before, rest, &mut value)?;
                // A reference is ASCII, so each of its bytes is a character.
                characters.by_ref().take(len - 1).for_each(drop);
            }
            _ => value.push(character),
        }
    }
    Err("the closing quote is missing; was the file cut off?")
}

/// Replaces the references in a value without quotes.
fn unquoted_value(typed: &str, references: &mut References<'_, '_>) -> Result<String, &'static str> {
    let mut value = String::new();
    let mut copied = 0;
    while let Some(distance) = typed[copied..].find('$') {
        let (before, rest) = typed.split_at(copied + distance);
        // Here, a shell reads `\$` as an escape, but other programs keep the backslash.
        if before.ends_with('\\') && starts_with_reference(rest) {
            return Err(REFERENCE_ERROR);
        }
        value.push_str(&before[copied..]);
        copied = before.len() + references.replace(before, rest, &mut value)?;
    }
    Ok(value + &typed[copied..])
}

/// Replaces references by the values of earlier lines.
struct References<'a, 'v> {
    earlier: &'a dyn Fn(&str) -> Option<&'v str>,
    /// The size of all replacements in the file so far.
    repeated_bytes: &'a mut usize,
    /// The replacements in the current value.
    parts: Vec<String>,
}

impl References<'_, '_> {
    /// Appends to `value` what the `$` at the start of `rest` stands for, and returns how many bytes of `rest` that
    /// covers. `before` is the part of the typed value that precedes it.
    fn replace(&mut self, before: &str, rest: &str, value: &mut String) -> Result<usize, &'static str> {
        let has_braces = rest.starts_with("${");
        let after = &rest[if has_braces { 2 } else { 1 }..];
        let name_len = after.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count();
        let (name, after) = after.split_at(name_len);

        let starts_with_digit = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
        let is_complete = if has_braces { after.starts_with('}') } else { !starts_with_digit(name) };
        if is_complete && let Some(earlier) = (self.earlier)(name) {
            *self.repeated_bytes += earlier.len();
            if *self.repeated_bytes > REPEATED_BYTES_MAX {
                return Err("the references in the file repeat more than 64 MiB; use fewer");
            }
            value.push_str(earlier);
            self.parts.extend((!earlier.is_empty()).then(|| earlier.to_owned()));
            return Ok(name.len() + if has_braces { "${}".len() } else { "$".len() });
        }

        // In a hash such as `$2y$10$N9qo…`, the part after the last `$` can look like a name.
        let is_in_hash = || {
            let word = before
                .bytes()
                .rev()
                .take(HASH_PREFIX_BYTES_MAX)
                .take_while(|byte| !byte.is_ascii_whitespace());
            let word = &before.as_bytes()[before.len() - word.count()..];
            word.array_windows().any(|[sign, next]| *sign == b'$' && next.is_ascii_digit())
        };
        let is_text = !starts_with_reference(rest)
            || !has_braces && (starts_with_digit(name) || !name.is_empty() && is_in_hash());
        if !is_text {
            return Err(REFERENCE_ERROR);
        }
        value.push('$');
        Ok(1)
    }
}

/// Returns whether `typed`, the text between double quotes, has a Windows path that its escapes would change.
fn is_garbled_path(typed: &str) -> bool {
    if !has_windows_path(typed) {
        return false;
    }
    let mut escaped = Vec::new();
    let mut characters = typed.chars();
    while characters.any(|character| character == '\\') {
        escaped.extend(characters.next());
    }

    // Backslashes are right if all of them escape a character, as in `C:\\new`, or if none does, as in `C:\data`.
    let escapes = escaped.iter().filter(|character| "\"\\$`".contains(**character)).count();
    escaped.iter().any(|character| "nrt".contains(*character)) || (escapes > 0 && escapes < escaped.len())
}

/// Returns whether `text` starts with `$NAME`, `${NAME}`, `$(command)` or `$$`. Docker Compose reads `$$` as
/// an escaped `$`.
fn starts_with_reference(text: &str) -> bool {
    let follows = |next: char| next.is_ascii_alphanumeric() || "_{($".contains(next);
    text.strip_prefix('$').is_some_and(|rest| rest.starts_with(follows))
}

/// Returns the position at which the comment in `line` starts, or the length of the line if there is none. A
/// `#` starts a comment only after white space, so that `COLOR=#ff8800` keeps its value.
fn comment_start(line: &str) -> usize {
    let mut signs = line.match_indices('#').map(|(at, _)| at);
    signs.find(|at| line[..*at].ends_with(char::is_whitespace)).unwrap_or(line.len())
}

/// Formats `children` as a `.env` file, with values quoted so that a shell reads them unchanged.
pub(super) fn write(children: &Children) -> Result<String, FormatError> {
    // The number of a list item is one part of a name such as `APP__RULES__10`. With zeros in front, it sorts
    // after `APP__RULES__2`.
    let pad =
        |part: &str| part.parse::<u64>().map_or_else(|_| part.to_owned(), |number| format!("{number:020}"));
    let mut children: Vec<_> = children.iter().collect();
    children.sort_by_cached_key(|(name, _)| name.split("__").map(pad).collect::<Vec<_>>().join("__"));

    let mut text = String::new();
    for (name, child) in children {
        let value = match child {
            Document::Value(value) => text_of(value).map_err(|error| error.below(name))?,
            Document::Directory(_) => {
                let reason = "is a directory; use --env-prefix APP to write names such as APP__DB__URL";
                return Err(FormatError::new(reason).below(name));
            }
        };
        if name.is_empty() || name.contains('\0') || !is_valid_name(name) {
            let reason = "is not possible as a name in a .env file; use --format yaml";
            return Err(FormatError::new(reason).below(name));
        }

        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:@%+,=".contains(&byte);
        let value = if value.bytes().all(is_plain) {
            value.to_owned()
        } else if value.contains(['\'', '\r']) {
            let mut quoted = String::new();
            for character in value.chars() {
                match character {
                    '\r' => quoted.push_str("\\r"),
                    // Escape these, or a shell would expand variables and run the commands between
                    // backquotes.
                    '\\' | '"' | '$' | '`' => quoted.extend(['\\', character]),
                    _ => quoted.push(character),
                }
            }
            if is_garbled_path(&quoted) {
                let reason = "has both a Windows path and a carriage return; use --format yaml";
                return Err(FormatError::new(reason).below(name));
            }
            format!("\"{quoted}\"")
        } else {
            // Line breaks are written literally. Shells, systemd and dotenv libraries interpret the escape
            // `\n` differently, but all accept a real line break in quotes.
            format!("'{value}'")
        };
        text.push_str(&format!("{name}={value}\n"));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Option<Document>, FormatError> {
        super::read(text, None, Spelling::Decoded).map(|content| content.document)
    }

    #[test]
    fn values_keep_their_spelling() {
        let text = "# comment\r\n\r\nA=1.10\r\nexport B = b c # comment\nC='$HOME #1' # x\nD=\"a\\nb\\$c\\d\"\nE=\n\
                    F=a#b\nG=\"two\nlines\"\nH=#\nI=x=y\n  J=`it's`\nK=\t\nL=é  \n\
                    export\u{a0}M=8080\u{a0}# from a web page\n\u{feff}N=C:\\dir\\\nO='a \\\nb'\n\
                    P=#ff8800 # orange\nQ= # none\nA='1.10'\n";
        let Some(Document::Directory(children)) = read(text).unwrap() else { panic!() };
        let expected = [
            ("A", "1.10"),
            ("B", "b c"),
            ("C", "$HOME #1"),
            ("D", "a\nb$c\\d"),
            ("E", ""),
            ("F", "a#b"),
            ("G", "two\nlines"),
            ("H", "#"),
            ("I", "x=y"),
            ("J", "it's"),
            ("K", ""),
            ("L", "é"),
            ("M", "8080"),
            ("N", "C:\\dir\\"),
            ("O", "a \\\nb"),
            ("P", "#ff8800"),
            ("Q", ""),
        ];
        let expected = expected.map(|(name, value)| (name.to_owned(), Document::text(value)));
        assert_eq!(children, expected.into());
    }

    #[test]
    fn a_shell_reads_exported_values_unchanged() {
        let values = ["two\nlines\n", "it's `date` $HOME \"\\", "a b #c\n'", "$(date)", "\\n"];
        for value in values {
            let text = write(&[("A".to_owned(), Document::text(value))].into()).unwrap();
            let script = format!("{text}printf %s \"$A\"");
            let shell = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&shell.stdout), value, "{text}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, reason) in [
            ("A=1\nB\n", "line 2: there is no ="),
            ("A=1\n\nB='x\n", "line 3: the closing quote is missing"),
            ("A='x'y\n", "line 1: there is text after"),
            ("A=1\nA=2\n", "line 2: A has another value in line 1"),
            ("=1\n", "a name is empty"),
            ("set A=1\n", "line 1: a name has a space"),
            ("A=1\nB=-Xmx1g \\\n  -Dc=d\n", "line 2: the value continues on the next line"),
            ("A=\\\nB=1\n", "line 1: the value continues on the next line"),
            ("A=1\n[ -f .env.local ] && export B=2\n", "line 2: a name has a space"),
            ("\"A\"=1\n", "line 1: a name has a space, a # or a quote"),
        ] {
            let error = read(text).unwrap_err().at("/");
            assert!(error.contains(reason), "{text}: {error}");
        }
        let nested = [("db".to_owned(), Document::Directory(Children::new()))].into();
        assert!(write(&nested).unwrap_err().at("/app").starts_with("/app/db: is a directory"));
    }

    #[test]
    fn a_reference_is_refused_unless_it_is_marked_as_text() {
        for value in [r#""${X} y""#, "$X", "a$(date)", "a$$b"] {
            let error = read(&format!("A={value}\n")).unwrap_err().at("/");
            assert!(error.starts_with("line 1: the value has a reference"), "{value}: {error}");
        }
        assert!(read("E='${X}'\nF=\"\\${X}\"\nG=5$ # $X\n").is_ok());
    }

    #[test]
    fn references_cannot_fill_the_memory() {
        let mut text = format!("A0={}\n", "x".repeat(1 << 20));
        for level in 1..9 {
            text += &format!("A{level}={}\n", format!("${{A{}}}", level - 1).repeat(10));
        }
        assert!(read(&text).unwrap_err().at("/").contains("repeat more than 64 MiB"));
    }

    #[test]
    fn a_windows_path_is_kept_or_refused() {
        for path in
            [r"C:\new", r"-Dlog=d:\logs\today", r"C:\\a\table", r"\\host\share", r".\temp", r"%HOME%\run"]
        {
            let error = read(&format!("A=\"{path}\"\n")).unwrap_err().at("/");
            assert!(error.contains("use single quotes"), "{path}: {error}");
        }
        for (typed, value) in
            [(r"C:\\new", r"C:\new"), (r"C:\data", r"C:\data"), (r"Note:\none", "Note:\none")]
        {
            let expected = Document::Directory([("A".to_owned(), Document::text(value))].into());
            assert_eq!(read(&format!("A=\"{typed}\"\n")), Ok(Some(expected)));
        }
    }
}
