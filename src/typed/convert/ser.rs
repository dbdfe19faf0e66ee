//! Serializes a Rust value into files and directories. This is the reverse of [`de`](super::de).

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::fmt::Display;
use std::time::Duration;

use serde::ser::{self, Error as _, Serialize, Serializer};

use super::content::{self, Children, Content, Leaf, LeafKind};
use super::read_error::Name;
use super::{names, scalar};
use crate::base::model::duration;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::typed::secret;
use crate::typed::secret::REDACTED;

/// The error for a Rust value that cannot be represented as files and directories.
#[derive(Debug)]
pub(crate) struct WriteError {
    /// The relative path of the offending value. It is empty for the top-level value.
    path: String,
    reason: String,
}

type WriteResult<T = Content> = Result<T, WriteError>;

/// Serializes `value`, including the real values of its secrets. Fails if it cannot be represented as keys,
/// such as for a list that contains `None`.
pub(crate) fn content<T: Serialize>(value: &T) -> WriteResult {
    secret::exposed(|| ContentSerializer::Typed.part(value))
}

/// Serializes `value` into files and directories, including the real values of its secrets, and sets
/// [`Leaf::is_secret`] on each value that is part of a secret.
pub(crate) fn content_with_marked_secrets<T: Serialize>(value: &T) -> WriteResult {
    let (content, has_secrets) = secret::watch_for_secrets(|| content(value));
    let mut content = content?;
    if has_secrets {
        mark_secrets(&mut content, ContentSerializer::Typed.part(value).ok().as_ref());
    }
    Ok(content)
}

/// Serializes `value`, the parsed form of a settings file.
#[cfg(feature = "settings-file")]
pub(crate) fn content_of_file<T: Serialize>(value: &T) -> WriteResult {
    secret::exposed(|| ContentSerializer::File.part(value))
}

/// Marks the secrets in `content` by comparing it with `redacted`, the same value serialized with its secrets
/// hidden. A value is secret if `redacted` omits it or shows the placeholder instead.
fn mark_secrets(content: &mut Content, redacted: Option<&Content>) {
    match (content, redacted) {
        (Content::Value(leaf), Some(Content::Value(shown))) => {
            leaf.is_secret = shown.bytes == REDACTED.as_bytes()
        }
        (Content::Value(leaf), _) => leaf.is_secret = true,
        (Content::Directory(children), _) => {
            let shown = redacted.and_then(Content::as_directory);
            for (name, child) in children {
                mark_secrets(child, shown.and_then(|all| all.get(name)));
            }
        }
        (Content::List(items), Some(Content::List(shown))) => {
            for (n, item) in items.iter_mut().enumerate() {
                mark_secrets(item, shown.get(n));
            }
        }
        (Content::List(items), _) => {
            for item in items {
                mark_secrets(item, None);
            }
        }
        (Content::Missing(_) | Content::Null | Content::TooDeep, _) => {}
    }
}

impl WriteError {
    /// Converts this into an [`Error::Refused`] that names the full key. `dir` is where the value was to be
    /// written.
    pub(crate) fn refusal(self, dir: &Key) -> Error {
        match content::below(dir, &self.path) {
            Ok(key) => Error::Refused { key, reason: self.reason },
            Err(error) => error,
        }
    }

    /// Formats this error with only the part of its path that `shorten` returns.
    pub(crate) fn describe(self, shorten: impl FnOnce(&str) -> &str) -> String {
        Self { path: shorten(&self.path).to_owned(), ..self }.to_string()
    }

    /// Prepends `name` to the error's path, as the error propagates to the enclosing directory.
    fn below(self, name: impl Display) -> Self {
        Self { path: format!("/{name}{}", self.path), ..self }
    }
}

impl ser::Error for WriteError {
    fn custom<T: Display>(message: T) -> Self {
        Self { path: String::new(), reason: message.to_string() }
    }
}

impl Display for WriteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.path.strip_prefix('/') {
            Some(path) => write!(f, "{path}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

impl std::error::Error for WriteError {}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ContentSerializer {
    /// The mode for ordinary Rust types, as opposed to dynamic ones such as `serde_json::Value`. A unit, such
    /// as `()`, becomes a key with an empty value.
    Typed,
    /// For dynamic types such as `serde_json::Value`. These serialize `null` as a unit, so a unit is treated
    /// as a missing key.
    Untyped,
    /// For a parsed file, in which a unit is [`Content::Null`].
    File,
}

impl ContentSerializer {
    /// Serializes `value`, which may be a field or item of a larger value. A `()` must become an empty value,
    /// whereas the `null` of a dynamic type such as `serde_json::Value` must become a missing key. serde
    /// reports both as a unit, so the type's name is the only way to tell them apart.
    fn part<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        let name = std::any::type_name::<T>().trim_start_matches('&');
        value.serialize(match self {
            _ if name == "()" => Self::Typed,
            _ if is_free_form(name) && self != Self::File => Self::Untyped,
            _ => self,
        })
    }

    fn value(self, kind: LeafKind, bytes: Vec<u8>) -> WriteResult {
        Ok(Content::Value(Leaf { bytes, kind, is_secret: false }))
    }

    fn text(self, kind: LeafKind, text: impl Display) -> WriteResult {
        self.value(kind, text.to_string().into_bytes())
    }

    fn items(self, variant: Option<&'static str>) -> WriteResult<ListSerializer> {
        Ok(ListSerializer { serializer: self, variant, items: Vec::new() })
    }

    fn fields(self, variant: Option<&'static str>, name: &'static str) -> WriteResult<MapSerializer> {
        Ok(MapSerializer {
            serializer: self,
            variant,
            name,
            entries: Children::new(),
            fields: Vec::new(),
            key: String::new(),
        })
    }
}

/// Whether the type with this `name` holds any value, as `serde_json::Value` does.
pub(super) fn is_free_form(name: &str) -> bool {
    name.ends_with("::Value") && (name.starts_with("serde_") || name.starts_with("toml"))
}

/// Wraps `content` in a directory whose only child is named after the enum `variant`. Returns `content`
/// unchanged if `variant` is `None`. Fails if a variant's content is missing, as in `Variant(None)`.
fn in_variant(variant: Option<&str>, content: Content) -> WriteResult {
    let Some(name) = variant else { return Ok(content) };
    if content.existing().is_none() {
        return Err(WriteError::custom(format_args!("the variant `{name}` cannot contain `None`")));
    }
    Ok(Content::directory([(names::encode(name).into_owned(), content)]))
}

/// Prepends the name of the enum `variant`, if there is one, to the path in `error`.
fn below_variant(variant: Option<&str>, error: WriteError) -> WriteError {
    match variant {
        Some(name) => error.below(names::encode(name)),
        None => error,
    }
}

macro_rules! texts {
    ($($method:ident($type:ty) => $kind:ident,)*) => {$(
        fn $method(self, value: $type) -> WriteResult {
            self.text(LeafKind::$kind, value)
        }
    )*};
}

impl Serializer for ContentSerializer {
    type Ok = Content;
    type Error = WriteError;
    type SerializeSeq = ListSerializer;
    type SerializeTuple = ListSerializer;
    type SerializeTupleStruct = ListSerializer;
    type SerializeTupleVariant = ListSerializer;
    type SerializeMap = MapSerializer;
    type SerializeStruct = MapSerializer;
    type SerializeStructVariant = MapSerializer;

    texts! {
        serialize_bool(bool) => Bool,
        serialize_char(char) => Char,
        serialize_i8(i8) => I8,
        serialize_i16(i16) => I16,
        serialize_i32(i32) => I32,
        serialize_i64(i64) => I64,
        serialize_i128(i128) => I128,
        serialize_u8(u8) => U8,
        serialize_u16(u16) => U16,
        serialize_u32(u32) => U32,
        serialize_u64(u64) => U64,
        serialize_u128(u128) => U128,
        serialize_f32(f32) => F32,
        serialize_f64(f64) => F64,
    }

    fn serialize_str(self, value: &str) -> WriteResult {
        self.value(LeafKind::Text, value.into())
    }

    fn serialize_bytes(self, value: &[u8]) -> WriteResult {
        self.value(LeafKind::Bytes, value.to_vec())
    }

    fn serialize_none(self) -> WriteResult {
        Ok(Content::Missing(0))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        Ok(match self.part(value)? {
            Content::Missing(depth) => Content::Missing(depth + 1),
            content => content,
        })
    }

    fn serialize_unit(self) -> WriteResult {
        match self {
            Self::Untyped => self.serialize_none(),
            Self::File => Ok(Content::Null),
            Self::Typed => self.text(LeafKind::Unit, ""),
        }
    }

    fn serialize_unit_struct(self, _: Name) -> WriteResult {
        self.text(LeafKind::Unit, "")
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> WriteResult {
        self.text(LeafKind::Variant, variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> WriteResult {
        self.part(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> WriteResult {
        in_variant(Some(variant), self.part(value).map_err(|error| below_variant(Some(variant), error))?)
    }

    fn serialize_seq(self, _: Option<usize>) -> WriteResult<ListSerializer> {
        self.items(None)
    }

    fn serialize_tuple(self, _: usize) -> WriteResult<ListSerializer> {
        self.items(None)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> WriteResult<ListSerializer> {
        self.items(None)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> WriteResult<ListSerializer> {
        self.items(Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> WriteResult<MapSerializer> {
        self.fields(None, "")
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> WriteResult<MapSerializer> {
        self.fields(None, name)
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> WriteResult<MapSerializer> {
        self.fields(Some(variant), "")
    }
}

/// Collects the items of a list or tuple while it is serialized.
struct ListSerializer {
    serializer: ContentSerializer,
    variant: Option<&'static str>,
    items: Vec<Content>,
}

impl ListSerializer {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let item = match self.serializer.part(value) {
            Ok(Content::Missing(_)) if self.serializer == ContentSerializer::Typed => {
                Err(WriteError::custom("a list cannot contain `None`"))
            }
            Ok(Content::Missing(_) | Content::Null) => {
                Err(WriteError::custom("a list cannot contain `null`"))
            }
            item => item.map_err(|error| error.below(self.items.len())),
        };
        self.items.push(item.map_err(|error| below_variant(self.variant, error))?);
        Ok(())
    }

    fn finish(self) -> WriteResult {
        in_variant(self.variant, Content::List(self.items))
    }
}

/// Collects the entries of a map or struct while it is serialized.
struct MapSerializer {
    serializer: ContentSerializer,
    variant: Option<&'static str>,
    /// The name of the struct. It is empty for a map or an enum variant.
    name: &'static str,
    entries: Children,
    /// The field names of a struct that may be `std::time::Duration`, in declaration order.
    fields: Vec<&'static str>,
    /// The map key whose value is serialized next.
    key: String,
}

impl MapSerializer {
    fn add<T: Serialize + ?Sized>(&mut self, mut name: Cow<'_, str>, value: &T) -> Result<(), WriteError> {
        let encoded = names::encode(&name);
        if encoded != name {
            name = encoded.into_owned().into();
        }
        let variant = self.variant;
        let located = |error: WriteError, name: &str| below_variant(variant, error.below(name));
        let content = self.serializer.part(value).map_err(|error| located(error, &name))?;
        if self.serializer == ContentSerializer::Untyped && content.existing().is_none() {
            return Ok(());
        }

        match self.entries.entry(name.into_owned()) {
            Entry::Vacant(place) => _ = place.insert(content),
            Entry::Occupied(mut first) if first.get().existing().is_none() => _ = first.insert(content),
            // With `#[serde(flatten)]`, two fields can end up with the same name.
            Entry::Occupied(first) if content.existing().is_some() && *first.get() != content => {
                return Err(located(WriteError::custom("two different values have this key"), first.key()));
            }
            Entry::Occupied(_) => {}
        }
        Ok(())
    }

    fn finish(self) -> WriteResult {
        if scalar::is_duration(self.name, &self.fields) {
            return self
                .serializer
                .text(LeafKind::Duration, duration::format(self.duration().unwrap_or_default()));
        }
        in_variant(self.variant, Content::Directory(self.entries))
    }

    fn duration(&self) -> Option<Duration> {
        let field = |name| match self.entries.get(name)? {
            Content::Value(leaf) => std::str::from_utf8(&leaf.bytes).ok(),
            _ => None,
        };
        Some(Duration::new(field("secs")?.parse().ok()?, field("nanos")?.parse().ok()?))
    }
}

macro_rules! items {
    ($($trait:ident $method:ident)*) => {$(
        impl ser::$trait for ListSerializer {
            type Ok = Content;
            type Error = WriteError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
                self.add(value)
            }

            fn end(self) -> WriteResult {
                self.finish()
            }
        }
    )*};
}

items! {
    SerializeSeq serialize_element
    SerializeTuple serialize_element
    SerializeTupleStruct serialize_field
    SerializeTupleVariant serialize_field
}

macro_rules! fields {
    ($($trait:ident)*) => {$(
        impl ser::$trait for MapSerializer {
            type Ok = Content;
            type Error = WriteError;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), WriteError> {
                if self.name == "Duration" {
                    self.fields.push(name);
                }
                self.add(name.into(), value)
            }

            fn end(self) -> WriteResult {
                self.finish()
            }
        }
    )*};
}

fields! { SerializeStruct SerializeStructVariant }

impl ser::SerializeMap for MapSerializer {
    type Ok = Content;
    type Error = WriteError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), WriteError> {
        self.key = match key.serialize(ContentSerializer::Typed)? {
            Content::Value(key) => String::from_utf8(key.bytes).map_err(WriteError::custom)?,
            _ => return Err(WriteError::custom("the key of a map must be text or a number")),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), WriteError> {
        let key = std::mem::take(&mut self.key);
        self.add(key.into(), value)
    }

    fn end(self) -> WriteResult {
        self.finish()
    }
}
