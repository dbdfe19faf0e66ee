//! Parser of the JSON of a transaction.
//!
//! The parser passes each check and operation to a callback instead of collecting them, so only one is in
//! memory at a time. It stops at the first value of a wrong type, with an error message that names the field.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Unexpected, Visitor,
};

use crate::http::auth::Access;

/// An error message that quotes an unknown field name truncates the name to this many characters.
const SHOWN_CHARACTERS_MAX: usize = 64;

/// One element of a transaction's `checks` or `operations` list.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TxnItem {
    pub(super) key: String,
    pub(super) action: TxnAction,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TxnAction {
    /// A condition on the key. The check is only valid if exactly one of the three fields is set.
    Check {
        index: Option<u64>,
        value: Option<String>,
        absent: Option<bool>,
    },
    /// The condition that nothing at or below the key has been edited since the given index.
    Unchanged(u64),
    Set {
        value: Vec<u8>,
        ttl: Option<u64>,
        keeps_ttl: bool,
        is_secret: bool,
        is_in_queue: bool,
    },
    Mkdir {
        ttl: Option<u64>,
        is_in_queue: bool,
    },
    Remove {
        dir: bool,
        recursive: bool,
    },
}

impl TxnAction {
    /// Returns the access to the path of its key that the action needs.
    pub(super) fn path_access(&self) -> Access {
        match self {
            Self::Unchanged(_) | Self::Remove { recursive: true, .. } => Access::WriteAll,
            Self::Check { .. }
            | Self::Set { .. }
            | Self::Mkdir { .. }
            | Self::Remove { recursive: false, .. } => Access::Write,
        }
    }

    /// Returns the further access that the action needs by the rules of etcd's v3 API: to the file at its key, or, if
    /// the access is recursive, to the content of that directory.
    pub(super) fn v3_access(&self) -> Option<Access> {
        match self {
            Self::Check { value: Some(_), index: _, absent: _ } => Some(Access::Read),
            Self::Set { .. } => Some(Access::Write),
            Self::Mkdir { ttl: Some(_), is_in_queue: _ } => Some(Access::WriteAll),
            Self::Check { value: None, index: _, absent: _ }
            | Self::Unchanged(_)
            | Self::Mkdir { ttl: None, is_in_queue: _ }
            | Self::Remove { .. } => None,
        }
    }
}

/// The top-level fields of a transaction request, other than `checks` and `operations`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TxnOptions {
    /// The store's index is advanced to at least this value.
    pub(super) index: Option<u64>,
    pub(super) dry_run: bool,
    pub(super) note: Option<String>,
}

/// Parses `body`, and calls `on_item` for each check and operation in the order in which they appear. Returns
/// the remaining top-level fields, or an error message for the client.
pub(super) fn parse(body: &[u8], mut on_item: impl FnMut(TxnItem)) -> Result<TxnOptions, String> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let options = JsonPart::Request.read(&mut on_item).deserialize(&mut json);
    options.and_then(|options| json.end().map(|()| options)).map_err(|error| error.to_string())
}

/// The part of a transaction's JSON that the parser expects next: the whole request, a list, or a list
/// element.
#[derive(Clone, Copy)]
enum JsonPart {
    Request,
    Checks,
    Operations,
    Check,
    Operation,
}

impl JsonPart {
    fn read(self, on_item: &mut dyn FnMut(TxnItem)) -> PartVisitor<'_> {
        PartVisitor { part: self, on_item }
    }
}

/// A serde visitor that parses one part of a transaction's JSON. The options that it returns are only
/// meaningful for the top-level object. For nested parts, it returns the defaults.
struct PartVisitor<'a> {
    part: JsonPart,
    on_item: &'a mut dyn FnMut(TxnItem),
}

impl<'de> DeserializeSeed<'de> for PartVisitor<'_> {
    type Value = TxnOptions;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<TxnOptions, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PartVisitor<'_> {
    type Value = TxnOptions;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self.part, JsonPart::Checks | JsonPart::Operations) {
            "a list"
        } else {
            "an object"
        })
    }

    /// Rejects a string without quoting it. serde's default error would include the string, which may be
    /// large or secret.
    fn visit_str<E: de::Error>(self, _: &str) -> Result<TxnOptions, E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<TxnOptions, A::Error> {
        let (name, element) = match self.part {
            JsonPart::Checks => ("check", JsonPart::Check),
            JsonPart::Operations => ("operation", JsonPart::Operation),
            _ => return Err(de::Error::invalid_type(Unexpected::Other("list"), &self)),
        };

        for number in 1_u64.. {
            let read = list.next_element_seed(element.read(self.on_item));
            if read.map_err(|error| within(format_args!("{name} {number}"), error))?.is_none() {
                break;
            }
        }
        Ok(TxnOptions::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, object: A) -> Result<TxnOptions, A::Error> {
        let item = match self.part {
            JsonPart::Request => return request(object, self.on_item),
            JsonPart::Check => check(object)?,
            JsonPart::Operation => operation(object)?,
            _ => return Err(de::Error::invalid_type(Unexpected::Other("object"), &self)),
        };
        (self.on_item)(item);
        Ok(TxnOptions::default())
    }
}

fn request<'de, A: MapAccess<'de>>(
    object: A,
    on_item: &mut dyn FnMut(TxnItem),
) -> Result<TxnOptions, A::Error> {
    let mut options = TxnOptions::default();
    let mut has_operations = false;
    each_field(object, &["checks", "operations", "index", "dry_run", "note"], |name, object| {
        match name {
            "checks" => _ = object.next_value_seed(JsonPart::Checks.read(on_item))?,
            "operations" => {
                object.next_value_seed(JsonPart::Operations.read(on_item))?;
                has_operations = true;
            }
            "index" => options.index = number(object)?,
            "note" => options.note = text(object)?,
            _ => options.dry_run = flag(object)?.unwrap_or(false),
        }
        Ok(())
    })?;
    if has_operations { Ok(options) } else { Err(de::Error::missing_field("operations")) }
}

fn check<'de, A: MapAccess<'de>>(object: A) -> Result<TxnItem, A::Error> {
    let mut key = None;
    let mut index = None;
    let mut value = None;
    let mut absent = None;
    let mut since = None;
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
        (None, index, value, absent) => {
            Ok(TxnItem { key, action: TxnAction::Check { index, value, absent } })
        }
        (Some(since), None, None, None) => Ok(TxnItem { key, action: TxnAction::Unchanged(since) }),
        _ => Err(de::Error::custom("`unchanged_since` needs a check of its own")),
    }
}

fn operation<'de, A: MapAccess<'de>>(object: A) -> Result<TxnItem, A::Error> {
    let mut set = None;
    let mut mkdir = None;
    let mut remove = None;
    let mut value = None;
    let mut base64 = None;
    let mut ttl = None;
    let mut keep_ttl = None;
    let mut dir = None;
    let mut recursive = None;
    let mut secret = None;
    let mut queue = None;
    let names = &[
        "set",
        "mkdir",
        "remove",
        "value",
        "base64",
        "ttl",
        "keep_ttl",
        "dir",
        "recursive",
        "secret",
        "queue",
    ];

    each_field(object, names, |name, object| {
        match name {
            "set" => set = text(object)?,
            "mkdir" => mkdir = text(object)?,
            "remove" => remove = text(object)?,
            "value" => value = text(object)?.map(String::into_bytes),
            "base64" => base64 = bytes(object)?,
            "ttl" => ttl = number(object)?,
            "keep_ttl" => keep_ttl = flag(object)?,
            "dir" => dir = flag(object)?,
            "secret" => secret = flag(object)?,
            "queue" => queue = flag(object)?,
            _ => recursive = flag(object)?,
        }
        Ok(())
    })?;

    // Each kind of operation removes the fields that it uses with `take`. A field that is still set
    // afterwards does not belong to this operation, and is reported as an error.
    let (kind, key, action) = match (set, mkdir, remove) {
        (Some(key), None, None) => {
            let value =
                value.take().or_else(|| base64.take()).ok_or_else(|| de::Error::missing_field("value"))?;
            let keeps_ttl = keep_ttl.take().unwrap_or(false);
            if keeps_ttl && ttl.is_some() {
                return Err(de::Error::custom("expected only one of the fields `ttl` and `keep_ttl`"));
            }
            let is_secret = secret.take().unwrap_or(false);
            let is_in_queue = queue.take().unwrap_or(false);
            ("set", key, TxnAction::Set { value, ttl: ttl.take(), keeps_ttl, is_secret, is_in_queue })
        }
        (None, Some(key), None) => {
            let is_in_queue = queue.take().unwrap_or(false);
            ("mkdir", key, TxnAction::Mkdir { ttl: ttl.take(), is_in_queue })
        }
        (None, None, Some(key)) => {
            let dir = dir.take().unwrap_or(false);
            let recursive = recursive.take().unwrap_or(false);
            ("remove", key, TxnAction::Remove { dir, recursive })
        }
        _ => return Err(de::Error::custom("expected exactly one of the fields `set`, `mkdir` and `remove`")),
    };

    let left = [
        ("value", value.is_some()),
        ("base64", base64.is_some()),
        ("ttl", ttl.is_some()),
        ("keep_ttl", keep_ttl.is_some()),
        ("dir", dir.is_some()),
        ("recursive", recursive.is_some()),
        ("secret", secret.is_some()),
        ("queue", queue.is_some()),
    ];
    match left.into_iter().find(|(_, is_left)| *is_left) {
        Some((name, _)) => Err(de::Error::custom(format_args!("field `{name}` does not belong to `{kind}`"))),
        None => Ok(TxnItem { key, action }),
    }
}

/// Calls `read` for the value of each field. Refuses a name that is not in `names`, or is repeated.
fn each_field<'de, A: MapAccess<'de>>(
    mut object: A,
    names: &'static [&'static str],
    mut read: impl FnMut(&str, &mut A) -> Result<(), A::Error>,
) -> Result<(), A::Error> {
    // Bit `n` is set once the field `names[n]` has been read.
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

/// Prefixes an error message with `place`, such as "operation 2". `serde_json` keeps the line and column at
/// the end of the message.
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

/// The JSON value of a field that should contain a number or a boolean. Such fields are not deserialized
/// directly as `u64` or `bool`, because serde's error would quote an unexpected string in full.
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
        let options = parse(body.as_bytes(), |TxnItem { key, action }| items.push((key, action)));
        assert_eq!(options, Ok(TxnOptions { index: Some(7), dry_run: false, note: None }));
        let expected = [
            (
                "/a",
                TxnAction::Set {
                    value: b"A".to_vec(),
                    ttl: None,
                    keeps_ttl: false,
                    is_secret: false,
                    is_in_queue: false,
                },
            ),
            ("/b", TxnAction::Mkdir { ttl: Some(3), is_in_queue: false }),
            ("/c", TxnAction::Remove { dir: true, recursive: false }),
            ("/d", TxnAction::Check { index: None, value: None, absent: Some(false) }),
        ];
        assert_eq!(items, expected.map(|(key, action)| (key.to_owned(), action)));
    }

    #[test]
    fn a_message_names_the_field_and_the_position_but_no_string() {
        for (operation, message) in [
            ("[[0]]", "invalid type: list, expected an object"),
            (r#""hunter""#, "invalid type: string, expected an object"),
            ("{}", "expected exactly one of the fields `set`, `mkdir` and `remove`"),
            (r#"{"set": "/a", "remove": "/a"}"#, "expected exactly one of"),
            (r#"{"set": "/a"}"#, "missing field `value`"),
            (r#"{"set": "/a", "value": 1}"#, "field `value`: invalid type: integer `1`, expected a string"),
            (r#"{"mkdir": "/a", "ttl": "hunter"}"#, "field `ttl`: expected a whole number"),
            (r#"{"mkdir": "/a", "ttl": -1}"#, "field `ttl`: expected a whole number"),
            (r#"{"remove": "/a", "dir": 1}"#, "field `dir`: expected true or false"),
            (r#"{"remove": "/a", "ttl": 1}"#, "field `ttl` does not belong to `remove`"),
            (r#"{"mkdir": "/a", "mkdir": "/b"}"#, "duplicate field `mkdir`"),
            (r#"{"sett": "/a"}"#, "unknown field `sett`, expected one of `set`"),
        ] {
            let body = format!("{{\"operations\": [{{\"mkdir\": \"/d\"}},\n{operation}]}}");
            let error = parse(body.as_bytes(), drop).unwrap_err();
            assert!(error.starts_with(&format!("field `operations`: operation 2: {message}")), "{error}");
            assert!(error.matches(" at line 2 column ").count() == 1 && !error.contains("hunter"), "{error}");
        }
        let long = format!("{{\"{}\": 1}}", "x".repeat(10_000));
        assert!(parse(long.as_bytes(), drop).unwrap_err().len() < 200);
        assert!(parse(br#"{"operations": []} x"#, drop).unwrap_err().starts_with("trailing characters"));
    }
}
