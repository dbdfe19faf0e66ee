//! Parser of the JSON of a transaction.
//!
//! The parser hands each check and operation to its caller and keeps none, so it needs the memory of one of them. It
//! stops at the first value of a wrong type, and its message names the field.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};

/// Maximum length of an unknown name in a message.
const SHOWN_CHARACTERS_MAX: usize = 64;

/// A check or an operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) key: String,
    pub(super) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// A valid check has exactly one of the fields.
    Check {
        index: Option<u64>,
        value: Option<String>,
        absent: Option<bool>,
    },
    /// The check that no edit has changed the key since an index.
    Unchanged(u64),
    Set {
        value: Vec<u8>,
        ttl: Option<u64>,
    },
    Mkdir {
        ttl: Option<u64>,
    },
    Remove {
        dir: bool,
        recursive: bool,
    },
}

/// Fields of a request besides its items.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) index: Option<u64>,
    pub(super) dry_run: bool,
    pub(super) note: Option<String>,
}

/// Calls `on_item` for each check and operation, in the order of `body`.
pub(super) fn parse(body: &[u8], mut on_item: impl FnMut(Item)) -> Result<Options, String> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let options = Part::Request.read(&mut on_item).deserialize(&mut json);
    options.and_then(|options| json.end().map(|()| options)).map_err(|error| error.to_string())
}

/// Object or list in a request.
#[derive(Clone, Copy)]
enum Part {
    Request,
    Checks,
    Operations,
    Check,
    Operation,
}

impl Part {
    fn read(self, on_item: &mut dyn FnMut(Item)) -> Reader<'_> {
        Reader { part: self, on_item }
    }
}

/// Reader of one part. Only that of the request returns options other than the default.
struct Reader<'a> {
    part: Part,
    on_item: &'a mut dyn FnMut(Item),
}

impl<'de> DeserializeSeed<'de> for Reader<'_> {
    type Value = Options;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Options, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Reader<'_> {
    type Value = Options;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self.part, Part::Checks | Part::Operations) { "a list" } else { "an object" })
    }

    /// The default message would repeat the string, which can be large or secret.
    fn visit_str<E: de::Error>(self, _: &str) -> Result<Options, E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Options, A::Error> {
        let (name, element) = match self.part {
            Part::Checks => ("check", Part::Check),
            Part::Operations => ("operation", Part::Operation),
            _ => return Err(de::Error::invalid_type(Unexpected::Other("list"), &self)),
        };
        for number in 1_u64.. {
            let read = list.next_element_seed(element.read(self.on_item));
            if read.map_err(|error| within(format_args!("{name} {number}"), error))?.is_none() {
                break;
            }
        }
        Ok(Options::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<Options, A::Error> {
        let item = match self.part {
            Part::Request => return request(object, self.on_item),
            Part::Check => check(object)?,
            Part::Operation => operation(object)?,
            _ => return Err(de::Error::invalid_type(Unexpected::Other("object"), &self)),
        };
        (self.on_item)(item);
        Ok(Options::default())
    }
}

fn request<'de, A: MapAccess<'de>>(object: A, on_item: &mut dyn FnMut(Item)) -> Result<Options, A::Error> {
    let (mut options, mut has_operations) = (Options::default(), false);
    each_field(object, &["checks", "operations", "index", "dry_run", "note"], |name, object| {
        match name {
            "checks" => _ = object.next_value_seed(Part::Checks.read(on_item))?,
            "operations" => _ = object.next_value_seed(Part::Operations.read(on_item))?,
            "index" => options.index = number(object)?,
            "note" => options.note = text(object)?,
            _ => options.dry_run = flag(object)?.unwrap_or(false),
        }
        has_operations |= name == "operations";
        Ok(())
    })?;
    if has_operations { Ok(options) } else { Err(de::Error::missing_field("operations")) }
}

fn check<'de, A: MapAccess<'de>>(object: A) -> Result<Item, A::Error> {
    let (mut key, mut index, mut value, mut absent, mut since) = (None, None, None, None, None);
    each_field(object, &["key", "index", "value", "absent", "unchanged_since"], |name, object| {
        match name {
            "key" => key = text(object)?,
            "index" => index = number(object)?,
            "value" => value = text(object)?,
            "unchanged_since" => since = number(object)?,
            _ => absent = flag(object)?,
        }
        Ok(())
    })?;
    let key = key.ok_or_else(|| de::Error::missing_field("key"))?;
    match (since, index, value, absent) {
        (None, index, value, absent) => Ok(Item { key, action: Action::Check { index, value, absent } }),
        (Some(since), None, None, None) => Ok(Item { key, action: Action::Unchanged(since) }),
        _ => Err(de::Error::custom("`unchanged_since` needs a check of its own")),
    }
}

fn operation<'de, A: MapAccess<'de>>(object: A) -> Result<Item, A::Error> {
    let (mut set, mut mkdir, mut remove, mut value) = (None, None, None, None);
    let (mut base64, mut ttl, mut dir, mut recursive) = (None, None, None, None);
    let names = &["set", "mkdir", "remove", "value", "base64", "ttl", "dir", "recursive"];
    each_field(object, names, |name, object| {
        match name {
            "set" => set = text(object)?,
            "mkdir" => mkdir = text(object)?,
            "remove" => remove = text(object)?,
            "value" => value = text(object)?.map(String::into_bytes),
            "base64" => base64 = bytes(object)?,
            "ttl" => ttl = number(object)?,
            "dir" => dir = flag(object)?,
            _ => recursive = flag(object)?,
        }
        Ok(())
    })?;
    // Each kind takes its fields. Those that are left belong to another kind.
    let (kind, key, action) = match (set, mkdir, remove) {
        (Some(key), None, None) => {
            let value =
                value.take().or_else(|| base64.take()).ok_or_else(|| de::Error::missing_field("value"))?;
            ("set", key, Action::Set { value, ttl: ttl.take() })
        }
        (None, Some(key), None) => ("mkdir", key, Action::Mkdir { ttl: ttl.take() }),
        (None, None, Some(key)) => {
            let (dir, recursive) = (dir.take().unwrap_or(false), recursive.take().unwrap_or(false));
            ("remove", key, Action::Remove { dir, recursive })
        }
        _ => return Err(de::Error::custom("expected exactly one of the fields `set`, `mkdir` and `remove`")),
    };
    let left = [
        ("value", value.is_some()),
        ("base64", base64.is_some()),
        ("ttl", ttl.is_some()),
        ("dir", dir.is_some()),
        ("recursive", recursive.is_some()),
    ];
    match left.into_iter().find(|(_, is_left)| *is_left) {
        Some((name, _)) => Err(de::Error::custom(format_args!("field `{name}` does not belong to `{kind}`"))),
        None => Ok(Item { key, action }),
    }
}

/// Calls `read` for the value of each field. Refuses a name that is not in `names`, or is repeated.
fn each_field<'de, A: MapAccess<'de>>(
    mut object: A,
    names: &'static [&'static str],
    mut read: impl FnMut(&str, &mut A) -> Result<(), A::Error>,
) -> Result<(), A::Error> {
    let mut seen = 0_u32;
    while let Some(name) = object.next_key::<String>()? {
        let Some(position) = names.iter().position(|known| *known == name) else {
            return Err(de::Error::unknown_field(&format!("{name:.SHOWN_CHARACTERS_MAX$}"), names));
        };
        if seen & (1 << position) != 0 {
            return Err(de::Error::duplicate_field(names[position]));
        }
        seen |= 1 << position;
        read(&name, &mut object).map_err(|error| within(format_args!("field `{name}`"), error))?;
    }
    Ok(())
}

/// Puts `place` before the message of an error. `serde_json` keeps the line and the column at its end.
fn within<E: de::Error>(place: fmt::Arguments<'_>, error: E) -> E {
    E::custom(format_args!("{place}: {error}"))
}

fn text<'de, A: MapAccess<'de>>(object: &mut A) -> Result<Option<String>, A::Error> {
    object.next_value()
}

fn bytes<'de, A: MapAccess<'de>>(object: &mut A) -> Result<Option<Vec<u8>>, A::Error> {
    let decoded = text(object)?.map(|text| STANDARD.decode(text)).transpose();
    decoded.map_err(|_| de::Error::custom("expected Base64"))
}

fn number<'de, A: MapAccess<'de>>(object: &mut A) -> Result<Option<u64>, A::Error> {
    match object.next_value()? {
        Scalar::Null => Ok(None),
        Scalar::Number(number) => Ok(Some(number)),
        _ => Err(de::Error::custom("expected a whole number that is not negative")),
    }
}

fn flag<'de, A: MapAccess<'de>>(object: &mut A) -> Result<Option<bool>, A::Error> {
    match object.next_value()? {
        Scalar::Null => Ok(None),
        Scalar::Flag(flag) => Ok(Some(flag)),
        _ => Err(de::Error::custom("expected true or false")),
    }
}

/// Value of a field for a number or a flag. The errors of `u64` and `bool` would repeat a string of any length.
enum Scalar {
    Null,
    Flag(bool),
    Number(u64),
    Other,
}

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(ScalarVisitor)
    }
}

struct ScalarVisitor;

impl Visitor<'_> for ScalarVisitor {
    type Value = Scalar;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a single value")
    }

    fn visit_unit<E>(self) -> Result<Scalar, E> {
        Ok(Scalar::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Scalar, E> {
        Ok(Scalar::Flag(flag))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Scalar, E> {
        Ok(Scalar::Number(number))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Scalar, E> {
        Ok(Scalar::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Scalar, E> {
        Ok(Scalar::Other)
    }

    fn visit_str<E>(self, _: &str) -> Result<Scalar, E> {
        Ok(Scalar::Other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_arrive_in_order_and_null_is_an_absent_field() {
        let body = r#"{"operations": [{"value": "\u0041", "set": "/a", "ttl": null}, {"mkdir": "/b", "ttl": 3},
            {"remove": "/c", "dir": true}], "checks": [{"key": "/d", "absent": false}], "index": 7}"#;
        let mut items = Vec::new();
        let options = parse(body.as_bytes(), |Item { key, action }| items.push((key, action)));
        assert_eq!(options, Ok(Options { index: Some(7), dry_run: false, note: None }));
        let expected = [
            ("/a", Action::Set { value: b"A".to_vec(), ttl: None }),
            ("/b", Action::Mkdir { ttl: Some(3) }),
            ("/c", Action::Remove { dir: true, recursive: false }),
            ("/d", Action::Check { index: None, value: None, absent: Some(false) }),
        ];
        assert_eq!(items, expected.map(|(key, action)| (key.to_owned(), action)));
    }

    #[test]
    fn a_message_names_the_field_and_the_position_but_no_string() {
        for (operation, message) in [
            ("[[0]]", "invalid type: list, expected an object"),
            (r#""secret""#, "invalid type: string, expected an object"),
            ("{}", "expected exactly one of the fields `set`, `mkdir` and `remove`"),
            (r#"{"set": "/a", "remove": "/a"}"#, "expected exactly one of"),
            (r#"{"set": "/a"}"#, "missing field `value`"),
            (r#"{"set": "/a", "value": 1}"#, "field `value`: invalid type: integer `1`, expected a string"),
            (r#"{"mkdir": "/a", "ttl": "secret"}"#, "field `ttl`: expected a whole number"),
            (r#"{"mkdir": "/a", "ttl": -1}"#, "field `ttl`: expected a whole number"),
            (r#"{"remove": "/a", "dir": 1}"#, "field `dir`: expected true or false"),
            (r#"{"remove": "/a", "ttl": 1}"#, "field `ttl` does not belong to `remove`"),
            (r#"{"mkdir": "/a", "mkdir": "/b"}"#, "duplicate field `mkdir`"),
            (r#"{"sett": "/a"}"#, "unknown field `sett`, expected one of `set`"),
        ] {
            let body = format!("{{\"operations\": [{{\"mkdir\": \"/d\"}},\n{operation}]}}");
            let error = parse(body.as_bytes(), drop).unwrap_err();
            assert!(error.starts_with(&format!("field `operations`: operation 2: {message}")), "{error}");
            assert!(error.matches(" at line 2 column ").count() == 1 && !error.contains("secret"), "{error}");
        }
        let long = format!("{{\"{}\": 1}}", "x".repeat(10_000));
        assert!(parse(long.as_bytes(), drop).unwrap_err().len() < 200);
        assert!(parse(br#"{"operations": []} x"#, drop).unwrap_err().starts_with("trailing characters"));
    }
}
