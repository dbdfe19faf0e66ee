//! The CLI and the file layer of settings.
//!
//! The invariant of imports: a file means the same after an import as it does as the file layer, and so does its
//! export. The import names each value whose spelling it keeps, such as `1.10`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::{Value, json};
use spinney::Store;

use crate::history::serve;
use crate::own::{Outcome, run};
use crate::servers::spinney;
use crate::support::{Random, directory, quick_and_long, seeds};

/// Names that must mean the same in both ways.
const NAMES: &[&str] = &[
    "a",
    "0",
    "null",
    "50%",
    "a b",
    "ä",
    "a.b",
    "/api/v1",
    "/",
    "/a%20b",
    "https://a.example",
    "a/",
    "",
    "..",
    "text/html",
    "prometheus.io/port",
    "10.0.0.0/8",
    "_default",
    "_binding",
    "_",
    "a%20b",
    "%2F",
    "%5Fx",
    "%",
];

/// Values that are valid in all formats, and must mean the same in both ways.
const VALUES: &[&str] = &["1", "-7", "0.5", "true", "\"\"", "\"null\"", "\"~\"", "\"1.10\"", "[]", "{}"];

/// Values that an import keeps as they are typed.
const AMBIGUOUS_VALUES: &[&str] = &["1.10", "2.0", "1e3"];
const AMBIGUOUS_TOML: &[&str] = &["1_000", "0xFF", "0o755", "0b11", "+1", "-0", "+inf", "nan", "1979-05-27"];

/// Writes random values. YAML is written in its subset JSON.
struct Generator {
    random: Random,
    is_toml: bool,
    /// Whether the next value may be ambiguous. A file gets at most one, so that no note covers for another.
    may_be_ambiguous: bool,
}

impl Generator {
    fn pick(&mut self, usual: &[&'static str], ambiguous: &[&'static str]) -> &'static str {
        let mut choices = usual;
        if self.may_be_ambiguous && self.random.one_in(4) {
            self.may_be_ambiguous = false;
            choices = ambiguous;
        }
        choices[self.random.below(choices.len() as u64) as usize]
    }

    fn value(&mut self, depth: usize) -> String {
        match self.random.below(4) {
            0 if depth < 3 => self.map(depth + 1),
            1 if depth < 3 => format!("[{}, {}]", self.value(depth + 1), self.value(depth + 1)),
            2 if self.is_toml => self.pick(VALUES, AMBIGUOUS_TOML).to_owned(),
            _ => self.pick(VALUES, AMBIGUOUS_VALUES).to_owned(),
        }
    }

    fn map(&mut self, depth: usize) -> String {
        let separator = if self.is_toml { " =" } else { ":" };
        let mut fields = BTreeMap::new();
        for _ in 0..3 {
            // At the top level, a name with a slash is a path.
            let names = Vec::from_iter(NAMES.iter().filter(|name| depth > 0 || !name.contains('/')));
            let name = names[self.random.below(names.len() as u64) as usize];
            let is_null = !self.is_toml && self.random.one_in(5);
            let value = if is_null { "null".to_owned() } else { self.value(depth) };
            fields.insert(name, format!("\"{name}\"{separator} {value}"));
        }
        let fields = Vec::from_iter(fields.into_values());
        if self.is_toml && depth == 0 { fields.join("\n") } else { format!("{{{}}}", fields.join(", ")) }
    }
}

fn call(url: &str, words: &[&str], input: &str) -> Outcome {
    run(
        spinney(),
        &[&["--endpoints", url, "--timeout", "30s", "--total-timeout", "30s"], words].concat(),
        input,
    )
}

/// Replaces the content of `/app` with `text`.
fn import(url: &str, format: &str, text: &str) -> Outcome {
    call(url, &["import", "--yes", "--prune", "--format", format, "/app", "-"], text)
}

/// Returns what settings read if `text` is their file, and the store is empty.
fn read_as_layer(format: &str, text: &str) -> Value {
    let scratch = directory();
    let path = scratch.path().join("app");
    fs::write(&path, text).unwrap();
    let store = Store::in_memory();
    let settings = store.settings::<Value>("/app");
    let settings = match format {
        "toml" => settings.file(path, |text| toml::from_str::<toml::Value>(text)),
        "yaml" => settings.file(path, |text| serde_norway::from_str::<serde_norway::Value>(text)),
        _ => settings.file(path, |text| serde_json::from_str::<Value>(text)),
    };
    without_types(settings.start().wait().unwrap().load().clone())
}

/// Returns `value` as the store holds it: as text and directories, without `null`.
fn without_types(value: Value) -> Value {
    let directory = |children: Vec<(String, Value)>| {
        let existing = children.into_iter().filter(|(_, child)| !child.is_null());
        Value::from_iter(existing.map(|(name, child)| (name, without_types(child))))
    };
    match value {
        Value::Object(fields) => directory(fields.into_iter().collect()),
        Value::Array(items) => directory((0..).map(|number| format!("{number}")).zip(items).collect()),
        Value::String(_) | Value::Null => value,
        scalar => scalar.to_string().into(),
    }
}

/// Returns the paths of the empty lists in a file, which settings of the type `Value` cannot show.
fn empty_lists(format: &str, text: &str) -> BTreeSet<Vec<String>> {
    let file: Value = match format {
        "toml" => toml::from_str(text).unwrap(),
        _ => serde_norway::from_str(text).unwrap(),
    };
    let mut found = BTreeSet::new();
    let mut open = vec![(Vec::new(), file)];
    while let Some((path, value)) = open.pop() {
        let below = |(name, child): (String, Value)| ([&path[..], &[name]].concat(), child);
        match value {
            Value::Array(items) if items.is_empty() => _ = found.insert(path),
            Value::Array(items) => open.extend((0..).map(|number| format!("{number}")).zip(items).map(below)),
            Value::Object(fields) => open.extend(fields.into_iter().map(below)),
            _ => {}
        }
    }
    found
}

fn read_stored(store: &Store) -> Value {
    store.get("/app").unwrap().deserialize().unwrap()
}

quick_and_long!(an_import_means_the_same_as_the_file_layer_or_says_why_not, 12, 300);

fn an_import_means_the_same_as_the_file_layer_or_says_why_not(count: u64) {
    for seed in seeds(0..count) {
        let format = ["json", "yaml", "toml"][seed as usize % 3];
        let is_toml = format == "toml";
        let may_be_ambiguous = seed % 2 == 1;
        let mut generator = Generator { random: Random::new(seed), is_toml, may_be_ambiguous };
        let text = generator.map(0);

        // The import has to replace the keys of an earlier file.
        generator.may_be_ambiguous = false;
        let store = Store::in_memory();
        let (_server, url) = serve(&store);
        assert_eq!(import(&url, format, &generator.map(0)).0, 0, "seed {seed}");
        let (mut code, mut out, mut err) = import(&url, format, &text);
        // `%2F` is ambiguous where the earlier file has had the name `/`.
        if err.contains("would be encoded again") {
            assert_eq!(import(&url, "json", "{}").0, 0);
            (code, out, err) = import(&url, format, &text);
        }
        assert_eq!(code, 0, "seed {seed}: {text}{err}");

        // The note about null explains no difference, because null must mean the same.
        let unquoted = out.replace('"', "");
        let says_why = unquoted.lines().any(|line| line.contains("(/app/") && !line.starts_with("omitted"));
        assert!(may_be_ambiguous || !says_why, "seed {seed} has a needless note: {text}{out}");
        let (code, exported, err) = call(&url, &["export", "--format", format, "/app"], "");
        assert_eq!(code, 0, "seed {seed}: {text}{err}");
        if !says_why {
            let meaning = read_as_layer(format, &text);
            assert_eq!(read_stored(&store), meaning, "seed {seed}: {text}{out}");
            assert_eq!(read_as_layer(format, &exported), meaning, "seed {seed}: {text}{exported}");
            assert_eq!(empty_lists(format, &exported), empty_lists(format, &text), "seed {seed}: {exported}");
        }

        let (_, out, err) = import(&url, format, &exported);
        assert!(out.ends_with("/app already matches the file\n"), "seed {seed}: {exported}{out}{err}");
    }
}

#[test]
fn each_null_of_yaml_is_no_value() {
    let store = Store::in_memory();
    store.set("/app/a", "old").unwrap();
    let (_server, url) = serve(&store);
    let nulls = "a:\nb: &none ~\nc: null\nd: Null\ne: NULL\nf: !!null ''\ng: *none\n";
    let texts = "h: 'null'\ni: !!str ~\nj: ''\nk: !!str\nnull: none\n";
    let (_, out, err) = import(&url, "yaml", &format!("{nulls}{texts}"));
    assert!(out.starts_with("omitted 7 keys with null or no value (/app/a, "), "{out}{err}");
    assert_eq!(read_stored(&store), json!({"h": "null", "i": "~", "j": "", "k": "", "null": "none"}));
}

#[test]
fn null_in_a_list_is_refused() {
    let store = Store::in_memory();
    let (_server, url) = serve(&store);
    for (format, text) in [("json", r#"{"hosts": ["a", null]}"#), ("yaml", "hosts:\n- a\n-\n")] {
        let (code, _, err) = import(&url, format, text);
        assert!(code == 1 && err.contains("/app/hosts/1: a list cannot contain null"), "{err}");
    }
    assert!(store.get("/app").is_err());
}

#[test]
fn paths_and_spellings_are_kept_and_named() {
    let store = Store::in_memory();
    let (_server, url) = serve(&store);
    let (_, out, _) = import(&url, "yaml", "/db/url: x\na: True\nb: .inf\nc: 0755\nd: 1.2.3\ne: 30s\n");
    assert!(out.contains("read / as a path in 1 key (/app/db/url)"), "{out}");
    assert!(out.contains("kept the spelling of 3 keys (/app/a, /app/b, /app/c)"), "{out}");
    let expected =
        json!({"db": {"url": "x"}, "a": "True", "b": ".inf", "c": "0755", "d": "1.2.3", "e": "30s"});
    assert_eq!(read_stored(&store), expected);
}

#[test]
fn the_settings_command_names_a_typo_in_the_file() {
    #[derive(serde::Deserialize)]
    struct App {
        workers: Option<u32>,
    }
    let scratch = directory();
    let path = scratch.path().join("app.json");
    fs::write(&path, r#"{"wrokers": 4}"#).unwrap();
    let store = Store::in_memory();
    let settings = store.settings::<App>("/app").file(&path, |text| serde_json::from_str::<Value>(text));
    let app = settings.start().wait().unwrap();
    assert_eq!(app.load().workers, None);

    let (_server, url) = serve(&store);
    let (_, out, _) = call(&url, &["settings", "/app"], "");
    assert!(out.contains("no replica knows /app/wrokers in the file ("), "{out}");
    assert!(
        out.ends_with(&format!("): did you mean /app/workers?\n  it is set in {}\n", path.display())),
        "{out}"
    );
}
