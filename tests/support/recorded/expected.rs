//! Comparison of a response with the recorded one, whose placeholders stand for indexes, timestamps and counters.
//!
//! | placeholder | stands for |
//! |---|---|
//! | `{"$idx": N}` | N after the index that the store had when the case began |
//! | `${idx+N}`, `${idx20+N}` in a text | the same in decimal; padded to 20 digits |
//! | `${rep:c:N}` in a text, `{"$repeat": [c, N]}` | N times the character |
//! | `{"$ttl": N}` | N, or less by the time that has passed |
//! | `{"$time": name, "in": S}` | a timestamp, S seconds from now; the same name is the same timestamp |
//! | `{"$unordered": […]}`, `{"$includes": […]}` | these elements in any order; at least these |
//! | `{"$each": X}` | one or more elements, each X |
//! | `{"$stat": [name, N]}` | that counter before the case, plus N |
//! | `{"$any": kind}` | any value that the clock and [`is_any`] take for that kind |

use std::collections::BTreeMap;

use serde_json::Value;

/// The clock of a replay: a server's own, or a number that the replay moves.
pub(crate) trait Clock: Clone {
    /// Whether a TTL that was recorded as `ttl` seconds may be `left` now.
    fn is_ttl(&self, ttl: i64, left: i64) -> bool;

    /// Whether `value` is a timestamp and, where `ahead` says so, one that many seconds from now.
    fn is_moment(&self, value: &Value, ahead: Option<f64>) -> bool;
}

/// Values of the placeholders of one case.
#[derive(Clone)]
pub(crate) struct Expected<C> {
    /// The index when the case began.
    start: u64,
    /// The counters before the case.
    stats: Value,
    /// The named timestamps.
    times: BTreeMap<String, Value>,
    pub(crate) clock: C,
}

impl<C: Clock> Expected<C> {
    pub(crate) fn new(start: u64, stats: Value, clock: C) -> Self {
        Self { start, stats, times: BTreeMap::new(), clock }
    }

    /// `text` with its placeholders filled in.
    pub(crate) fn fill(&self, text: &str) -> String {
        let Some((before, rest)) = text.split_once("${") else { return text.to_owned() };
        let (placeholder, after) = rest.split_once('}').expect("a placeholder ends");
        let filled = match placeholder.split_once([':', '+']).expect("a placeholder has an argument") {
            ("rep", argument) => {
                let (what, times) = argument.split_once(':').expect("a text and a count");
                what.repeat(times.parse().expect("a number"))
            }
            (kind, add) => {
                let index = self.start + add.parse::<u64>().expect("a number");
                if kind == "idx20" { format!("{index:020}") } else { index.to_string() }
            }
        };
        format!("{before}{filled}{}", self.fill(after))
    }

    /// `value` with the placeholders of all its texts filled in.
    pub(crate) fn fill_all(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => self.fill(text).into(),
            Value::Object(fields) => {
                fields.iter().map(|(name, value)| (name.clone(), self.fill_all(value))).collect()
            }
            other => other.clone(),
        }
    }

    /// The index that `wanted` stands for: the header of a response.
    pub(crate) fn index(&self, wanted: &Value) -> u64 {
        match (&wanted["$idx"], wanted) {
            (Value::Number(after), _) => self.start + after.as_u64().expect("an index"),
            (_, Value::String(plain)) => plain.parse().expect("an index"),
            other => panic!("no index: {other:?}"),
        }
    }

    /// Compares `got` with what `wanted` says.
    ///
    /// # Errors
    ///
    /// The first difference, with its path below `at`.
    pub(crate) fn compare(&mut self, wanted: &Value, got: &Value, at: &str) -> Result<(), String> {
        let differs = || Err(format!("{at}: expected {wanted}, got {got}"));
        if let Some((kind, argument)) = placeholder_of(wanted) {
            return if self.placeholder(kind, argument, wanted, got) { Ok(()) } else { differs() };
        }
        match (wanted, got) {
            // The order of the fields counts, too.
            (Value::Object(fields), Value::Object(others)) if fields.keys().eq(others.keys()) => fields
                .iter()
                .try_for_each(|(name, value)| self.compare(value, &others[name], &format!("{at}.{name}"))),
            (Value::Array(elements), Value::Array(others)) if elements.len() == others.len() => {
                let mut pairs = elements.iter().zip(others).enumerate();
                pairs.try_for_each(|(n, (a, b))| self.compare(a, b, &format!("{at}[{n}]")))
            }
            (Value::String(text), Value::String(other)) if self.fill(text) == *other => Ok(()),
            (plain, other) if !plain.is_object() && plain == other => Ok(()),
            _ => differs(),
        }
    }

    fn placeholder(&mut self, kind: &str, argument: &Value, wanted: &Value, got: &Value) -> bool {
        match kind {
            "$idx" => got.as_u64() == Some(self.index(wanted)),
            "$stat" => {
                let before = argument[0].as_str().and_then(|name| self.stats[name].as_u64());
                got.as_u64() == before.zip(argument[1].as_u64()).map(|(before, more)| before + more)
            }
            "$ttl" => {
                let ttl = argument.as_i64().expect("seconds");
                got.as_i64().is_some_and(|left| self.clock.is_ttl(ttl, left))
            }
            "$time" => {
                let name = argument.as_str().expect("a name").to_owned();
                let known = self.times.entry(name).or_insert_with(|| got.clone());
                known == got && self.clock.is_moment(got, wanted["in"].as_f64())
            }
            "$any" if argument == "time" => self.clock.is_moment(got, None),
            "$any" => is_any(argument.as_str().expect("a kind"), got),
            "$each" => got.as_array().is_some_and(|elements| {
                !elements.is_empty()
                    && elements.iter().all(|element| self.compare(argument, element, "").is_ok())
            }),
            "$repeat" => {
                let (what, times) = (argument[0].as_str().expect("a text"), argument[1].as_u64());
                got.as_str() == Some(&what.repeat(times.expect("a count") as usize))
            }
            "$unordered" | "$includes" => {
                let mut left = got.as_array().cloned().unwrap_or_default();
                let found = argument.as_array().expect("elements").iter().all(|element| {
                    let mut matches = |candidate: &Value| {
                        let mut attempt = self.clone();
                        let matched = attempt.compare(element, candidate, "").is_ok();
                        if matched {
                            *self = attempt;
                        }
                        matched
                    };
                    left.iter().position(&mut matches).map(|at| left.remove(at)).is_some()
                });
                found && (kind == "$includes" || left.is_empty())
            }
            other => panic!("unknown placeholder {other}"),
        }
    }
}

fn is_any(kind: &str, got: &Value) -> bool {
    let text = got.as_str().unwrap_or_default();
    match kind {
        "uint" => got.is_u64(),
        "number" => got.is_number(),
        "bool" => got.is_boolean(),
        "string" => got.is_string(),
        "object" => got.is_object(),
        "hex" => {
            (1..=16).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
        }
        "version" => {
            text.splitn(3, '.').filter(|part| part.starts_with(|c: char| c.is_ascii_digit())).count() == 3
        }
        "duration" => text.ends_with('s') && text.starts_with(|c: char| c.is_ascii_digit()),
        "urls" => got
            .as_array()
            .is_some_and(|urls| urls.iter().all(|url| url.as_str().is_some_and(|url| url.contains("://")))),
        other => panic!("unknown kind {other}"),
    }
}

fn placeholder_of(wanted: &Value) -> Option<(&str, &Value)> {
    let (kind, argument) = wanted.as_object()?.iter().next()?;
    kind.starts_with('$').then_some((kind.as_str(), argument))
}
