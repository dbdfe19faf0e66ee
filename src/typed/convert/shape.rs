//! Finds out what a Rust type expects at a given path, even if no value is set there.
//!
//! serde provides no schema. So a [`Tracer`] pretends to deserialize the type: it offers only the names along
//! the path, records what the type asks for at the end, and then aborts with an error. It never handles a
//! real value, so it works without valid settings and cannot leak a secret.

use std::cell::Cell;
use std::hash::BuildHasher as _;
use std::mem::{discriminant, take};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess};
use serde::de::{Expected, SeqAccess, VariantAccess, Visitor};

use super::forward::forward_scalars;
use super::names;
use super::read_error::{Names, ReadError, Result};
use super::rejection::ExpectedKind;
use super::scalar::{self, Scalar};
use crate::typed::secret;

/// The error that ends each trace.
const END_OF_TRACE: &str = "no value is there: the type is only asked for its keys";

/// At the end of a path, stops the trace before the type reads the value of the last name.
pub(crate) const NAME_ONLY: &str = "";

/// Describes what a Rust type expects at one path.
#[derive(Clone, Copy, Default)]
pub(crate) struct Shape {
    pub(crate) kind: ShapeKind,
    pub(crate) is_optional: bool,
    /// Whether the type expects a list. Unlike `kind`, this also describes the content of a secret.
    pub(crate) is_list: bool,
    /// Whether the path leads to or into a tuple, which serde does not buffer, although it is opaque.
    pub(crate) is_in_tuple: bool,
    /// See [`may_be_tagged`].
    pub(crate) may_be_tagged: bool,
    /// The type name of the serde visitor at this path. If the same name occurs twice along a path, the type
    /// is recursive.
    pub(crate) visitor: &'static str,
    /// A hash that identifies the struct field at the examined path. A field's name and its serde aliases
    /// yield the same hash, which shows that two keys set the same field.
    pub(crate) field: Option<u64>,
}

impl Shape {
    /// Whether serde's own visitor reads the map or list, as it does for those of the standard library.
    pub(crate) fn is_std_collection(&self) -> bool {
        let visitor = self.visitor.trim_start_matches('<');
        visitor.starts_with("serde::de::impls::") || visitor.starts_with("serde_core::de::impls::")
    }
}

/// The kind of data that a Rust type expects at one path.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ShapeKind {
    Value,
    Secret,
    Struct(Names),
    /// A struct that uses `#[serde(flatten)]`, for which serde does not list the fields.
    Flattened,
    Enum(Names),
    Map,
    List,
    /// The settings type has no field for this key, and skips it.
    Ignored,
    /// Data whose structure cannot be discovered, such as a tuple, or a value that serde buffers before it
    /// picks a type.
    #[default]
    Opaque,
}

/// Returns what `T` expects at `path`, which is a list of node names such as `["limits", "rate"]`. The kind
/// is [`ShapeKind::Opaque`] if that cannot be discovered.
pub(crate) fn trace<T: DeserializeOwned>(path: &[&str]) -> Shape {
    let shape = Cell::default();
    // A handwritten `Deserialize` implementation might unwrap the error that ends the trace.
    let _ = catch_unwind(AssertUnwindSafe(|| T::deserialize(Tracer { path, shape: &shape })));
    shape.get()
}

/// Whether a struct with these `fields` may be an adjacently tagged enum, which serde reads as a struct.
pub(super) fn may_be_tagged(fields: Names, visitor: &dyn Expected) -> bool {
    fields.len() == 2 && !ExpectedKind::is_struct(visitor)
}

/// Identifies a field or a variant, whichever alias was used. A derived `Deserialize` parses such a name into
/// an `identifier`, an enum with one variant for each field or variant of the type.
pub(super) fn identifier_id<T>(identifier: &T) -> u64 {
    foldhash::fast::FixedState::default().hash_one(discriminant(identifier))
}

/// The deserializer that performs one [`trace`].
struct Tracer<'de> {
    /// The names of the fields or entries that lead from the current position to the end of the path.
    path: &'de [&'de str],
    /// Receives the result: a description of what the Rust type expects at the end of the path.
    shape: &'de Cell<Shape>,
}

impl<'de> Tracer<'de> {
    /// Records that the type expects `kind` and uses the visitor `V`, and returns the error that ends the
    /// trace.
    fn end<V, T>(self, kind: ShapeKind) -> Result<T> {
        let is_list = kind == ShapeKind::List;
        let kind = if secret::locate() { ShapeKind::Secret } else { kind };
        self.shape.set(Shape { kind, is_list, visitor: std::any::type_name::<V>(), ..self.shape.get() });
        Err(ReadError::custom(END_OF_TRACE))
    }

    fn scalar(self) -> Result<Scalar<'static>> {
        self.end::<(), _>(ShapeKind::Value)
    }

    fn visit_map<V: Visitor<'de>>(self, kind: ShapeKind, visitor: V) -> Result<V::Value> {
        if self.path.is_empty() { self.end::<V, _>(kind) } else { visitor.visit_map(self) }
    }
}

impl<'de> Deserializer<'de> for Tracer<'de> {
    type Error = ReadError;

    forward_scalars!();
    forward_scalars!(deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit);
    serde::forward_to_deserialize_any!(unit_struct identifier);

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.shape.set(Shape { is_in_tuple: true, ..self.shape.get() });
        self.deserialize_any(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        self.end::<V, _>(ShapeKind::Opaque)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        self.end::<V, _>(ShapeKind::Ignored)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.shape.set(Shape { is_optional: self.path.is_empty(), ..self.shape.get() });
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.path.is_empty() { self.end::<V, _>(ShapeKind::List) } else { visitor.visit_seq(self) }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let kind = if ExpectedKind::is_struct(&visitor) { ShapeKind::Flattened } else { ShapeKind::Map };
        self.visit_map(kind, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: &str, fields: Names, visitor: V) -> Result<V::Value> {
        let kind =
            if scalar::is_duration(name, fields) { ShapeKind::Value } else { ShapeKind::Struct(fields) };
        self.shape.set(Shape { may_be_tagged: may_be_tagged(fields, &visitor), ..self.shape.get() });
        self.visit_map(kind, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: Names, visitor: V) -> Result<V::Value> {
        if self.path.is_empty() {
            self.end::<V, _>(ShapeKind::Enum(variants))
        } else {
            visitor.visit_enum(self)
        }
    }
}

impl<'de> MapAccess<'de> for Tracer<'de> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(name) = self.path.split_off_first() else { return Ok(None) };
        self.shape.set(Shape::default());
        let key = seed.deserialize(Scalar { text: names::decode(name), is_typed: false })?;
        self.shape.set(Shape { field: Some(identifier_id(&key)), ..self.shape.get() });
        Ok(Some(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        if self.path == [NAME_ONLY] {
            return Err(ReadError::custom(END_OF_TRACE));
        }
        seed.deserialize(Self { path: take(&mut self.path), shape: self.shape })
    }
}

impl<'de> SeqAccess<'de> for Tracer<'de> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.path.split_off_first().is_none() {
            return Ok(None);
        }
        self.next_value_seed(seed).map(Some)
    }
}

impl<'de> EnumAccess<'de> for Tracer<'de> {
    type Error = ReadError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Self)> {
        Ok((self.next_key_seed(seed)?.expect("the path goes on below an enum that is visited"), self))
    }
}

impl<'de> VariantAccess<'de> for Tracer<'de> {
    type Error = ReadError;

    fn unit_variant(self) -> Result<()> {
        self.end::<(), _>(ShapeKind::Value)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.visit_map(ShapeKind::Struct(fields), visitor)
    }
}
