//! A TOML, JSON or YAML file alone gives what its parser gives.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;

use crate::support::{Random, directory, quick_and_long, seeds};

/// Strings that look like other types, or that need escaping as names.
const TEXTS: [&str; 16] =
    ["", " ", "a", "0", "1", "007", "1.10", "-3", "true", "no", "null", "30s", "[1]", "a/b", "_x", "50%"];

/// `V` is the free-form value of the format.
#[derive(Debug, PartialEq, Deserialize)]
struct App<V> {
    name: String,
    ratio: f64,
    #[serde(default = "ten")]
    idle: Option<u32>,
    free: V,
    choices: Vec<Choice>,
    internal: BTreeMap<String, Internal<V>>,
    adjacent: Adjacent<V>,
    flat: Flat<V>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Flat<V> {
    #[serde(flatten)]
    pool: Option<Pool>,
    #[serde(flatten)]
    rest: BTreeMap<String, V>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Pool {
    size: u8,
    #[serde(default = "ten")]
    spare: Option<u32>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Choice {
    Whole(i64),
    Fraction(f64),
    Text(String),
    Enabled(bool),
    List(Vec<Choice>),
    Map(BTreeMap<String, Option<Choice>>),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "kind")]
enum Internal<V> {
    Free { with: V },
    Choice { with: Choice },
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "kind", content = "with")]
enum Adjacent<V> {
    Free(V),
    Choice(Choice),
}

fn ten() -> Option<u32> {
    Some(10)
}

struct Generator {
    random: Random,
    has_null: bool,
}

impl Generator {
    fn value(&mut self, depth: u32) -> Value {
        match self.random.below(if depth == 0 { 5 } else { 8 }) {
            0 => json!(self.random.one_in(2)),
            1 => json!(self.random.pick(&[0, 1, -3, 80, i64::MAX, i64::MIN])),
            2 => json!(self.random.pick(&[0.0, 1.0, -0.5, 1e21, 1e-7])),
            3 | 4 => json!(self.random.pick(&TEXTS)),
            5 => self.list(depth - 1),
            _ => self.map(|generator| {
                let value = generator.value(depth - 1);
                generator.or_null(value)
            }),
        }
    }

    fn list(&mut self, depth: u32) -> Value {
        (0..*self.random.pick(&[0, 1, 2, 11])).map(|_| self.value(depth)).collect()
    }

    fn map(&mut self, value: impl Fn(&mut Self) -> Value) -> Value {
        (0..self.random.below(4)).map(|_| (*self.random.pick(&TEXTS), value(self))).collect()
    }

    fn or_null(&mut self, value: Value) -> Value {
        if self.has_null && self.random.one_in(4) { Value::Null } else { value }
    }

    fn variant(&mut self) -> Value {
        json!({"kind": self.random.pick(&["Free", "Choice"]), "with": self.value(2)})
    }

    fn file(&mut self) -> Value {
        let mut flat = self.map(|generator| generator.value(1));
        if self.random.one_in(2) {
            flat["size"] = json!(8);
            flat["spare"] = self.or_null(json!(2));
        }
        json!({
            "name": self.random.pick(&TEXTS),
            "ratio": self.random.pick(&[json!(1), json!(0.1)]),
            "idle": self.or_null(json!(5)),
            "free": self.value(3),
            "choices": self.list(1),
            "internal": self.map(Self::variant),
            "adjacent": self.variant(),
            "flat": flat,
        })
    }
}

fn compare<V, E>(seed: u64, text: &str, parse: fn(&str) -> Result<V, E>, expected: &App<V>)
where
    V: Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static,
    E: Display + 'static,
{
    let scratch = directory();
    let path = scratch.path().join("app");
    std::fs::write(&path, text).unwrap();
    let store = Store::in_memory();
    let live = store.settings::<App<V>>("/app").file(path, parse).start().wait();
    let live = live.unwrap_or_else(|error| panic!("SPINNEY_SEED={seed}: {error}\n{text}"));
    assert_eq!(*live.load(), *expected, "SPINNEY_SEED={seed}\n{text}");
    assert!(store.status().warnings.is_empty(), "SPINNEY_SEED={seed}\n{text}");
}

fn a_file_gives_what_its_parser_gives(count: u64) {
    for seed in seeds(0..count) {
        let mut generator = Generator { random: Random::new(seed), has_null: true };
        let text = generator.file().to_string();
        compare(seed, &text, str::parse::<Value>, &serde_json::from_str(&text).unwrap());

        let text = serde_norway::to_string(&generator.file()).unwrap();
        let parse = |text: &str| serde_norway::from_str::<serde_norway::Value>(text);
        compare(seed, &text, parse, &serde_norway::from_str(&text).unwrap());

        generator.has_null = false;
        let mut file = toml::Table::try_from(generator.file()).unwrap();
        let date = toml::Value::Datetime("2020-02-29T12:00:00Z".parse().unwrap());
        file["flat"].as_table_mut().unwrap().insert("since".into(), date);
        let text = file.to_string();
        compare(seed, &text, |text| toml::from_str::<toml::Value>(text), &toml::from_str(&text).unwrap());
    }
}

quick_and_long!(a_file_gives_what_its_parser_gives, 10, 300);
