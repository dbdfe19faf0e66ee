//! Tests of the table. `src/store_url/tests.rs` and `src/cli/serve/store_limits.rs` set each option.

use super::spelling::Vocabulary;
use super::*;

impl ValueForm {
    /// Returns a valid value that is no option's default, and an invalid one if there is any.
    pub(crate) fn examples(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::Text | Self::Secret => ("text", None),
            Self::Path => ("file", Some("-----BEGIN")),
            Self::Name => ("web-1", Some("a/b")),
            Self::User => ("web", Some("web:password")),
            Self::Address | Self::AddressOrSocket => ("host:1", Some("host")),
            Self::Addresses => ("host:1,host:2", Some("host:1,host")),
            Self::Peers => ("a=host:1", Some("host:1")),
            Self::Hosts => ("host,[::1]", Some("host:1")),
            Self::ClientUrl => ("http://host:1", Some("host:1")),
            Self::Keys => ("/a,/b", Some("a")),
            Self::Count => ("7", Some("seven")),
            Self::PositiveCount => ("7", Some("0")),
            Self::Size => ("7K", Some("7X")),
            Self::Timeout => ("7s", Some("7")),
            Self::Switch => ("true", Some("yes")),
            Self::Durability => ("process", Some("none")),
        }
    }
}

#[test]
fn each_default_has_the_form_of_its_option() {
    for option in OPTIONS {
        assert!(option.default.is_none_or(|text| option.form.parse(text).is_ok()), "{option}");
    }
}

#[test]
fn sizes_have_units_that_are_powers_of_1024() {
    for (text, bytes) in [("5242880", 5 << 20), ("5M", 5 << 20), ("4k", 4096), ("2GiB", 2 << 30), ("0", 0)] {
        assert_eq!(ValueForm::Size.parse(text), Ok(OptionValue::Number(bytes)), "{text}");
    }
    for text in ["", "M", "-1", "1.5M", "5X", "99999999999G"] {
        assert!(ValueForm::Size.parse(text).is_err(), "{text}");
    }
}

#[test]
fn advice_names_only_what_its_reader_can_set() {
    for (vocabulary, option, expected) in [
        (Vocabulary::Library, TREE_BYTES, Some("option `tree_bytes`")),
        (Vocabulary::Library, SECRET_FILE, Some("option `secret`, or `secret_file` in a URL")),
        (Vocabulary::Serve, SECRET_FILE, Some("--peer-secret-file")),
        (Vocabulary::Serve, BODY_TIMEOUT, None),
        (Vocabulary::OtherCommand, USER, Some("--username")),
        (Vocabulary::OtherCommand, TREE_BYTES, None),
    ] {
        assert_eq!(vocabulary.advice(option).as_deref(), expected);
    }
}

/// Compares the first code span in each of the first four cells of a row: method, URL option, flag and default.
#[test]
fn the_manual_has_the_same_table() {
    let page = include_str!("../../../docs/reference/options.md");
    let mut documented = Vec::new();
    for line in page.lines().filter(|line| line.starts_with('|')) {
        let cells = line.split('|').skip(1).take(4).map(|cell| cell.strip_prefix(" `")?.split('`').next());
        let cells: Vec<_> = cells.map(Option::unwrap_or_default).collect();
        if cells.iter().any(|cell| !cell.is_empty()) {
            documented.push(cells.join(" | "));
        }
    }

    let row = |option: &StoreOption| {
        let in_url = if option.modes.is_empty() { "" } else { option.name };
        let flag = option.flag.map(|flag| format!("--{flag}")).unwrap_or_default();
        [option.method.unwrap_or_default(), in_url, &flag, option.default.unwrap_or_default()].join(" | ")
    };
    let defined: Vec<_> = OPTIONS.iter().map(row).collect();
    for row in &defined {
        assert!(documented.contains(row), "docs/reference/options.md lacks the row {row}");
    }
    assert_eq!(documented, defined);
}
