//! [`Shape`]: what a type needs at one path, also if no layer has a value there.
//!
//! serde has no schema. So a [`Tracer`] offers the type only the names of the path, notes what it asks for at the end,
//! and fails. It needs no valid value, and never has one that could leak.

use std::cell::Cell;
use std::hash::BuildHasher as _;
use std::mem::{discriminant, take};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess};
use serde::de::{SeqAccess, VariantAccess, Visitor};

use super::forward::forward_scalars;
use super::names;
use super::read_error::{Names, ReadError, Result};
use super::refusal::Needed;
use super::scalar::{self, Scalar};
use crate::settings::secret;

#[derive(Clone, Copy, Default)]
pub(crate) struct Shape {
    pub(crate) kind: Kind,
    pub(crate) is_optional: bool,
    /// Name of the type's visitor. It repeats along a path only in a recursive type.
    pub(crate) visitor: &'static str,
    /// Number that a field shares with its aliases.
    pub(crate) field: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    Value,
    Secret,
    Struct(Names),
    /// Struct with `flatten`, which does not name its fields.
    Flattened,
    Enum(Names),
    Map,
    List,
    /// Key that the type does not know.
    Ignored,
    /// Content that cannot be traced, such as a tuple or a buffer of serde.
    #[default]
    Opaque,
}

/// Returns the shape of `T` at `path`, which has the names of nodes.
pub(crate) fn trace<T: DeserializeOwned>(path: &[&str]) -> Shape {
    let shape = Cell::default();
    // A type that unwraps the error must not end the program.
    let _ = cfg!(panic = "unwind")
        .then(|| catch_unwind(AssertUnwindSafe(|| T::deserialize(Tracer(path, &shape)))));
    shape.get()
}

/// Rest of the path, and the result.
struct Tracer<'de>(&'de [&'de str], &'de Cell<Shape>);

impl<'de> Tracer<'de> {
    /// Ends the trace at the visitor `V`.
    fn end<V, T>(self, kind: Kind) -> Result<T> {
        let kind = if secret::locate() { Kind::Secret } else { kind };
        self.1.set(Shape { kind, visitor: std::any::type_name::<V>(), ..self.1.get() });
        Err(ReadError::custom("no value is there: the type is only asked for its keys"))
    }

    fn scalar(self) -> Result<Scalar<'static>> {
        self.end::<(), _>(Kind::Value)
    }

    fn visit_map<V: Visitor<'de>>(self, kind: Kind, visitor: V) -> Result<V::Value> {
        if self.0.is_empty() { self.end::<V, _>(kind) } else { visitor.visit_map(self) }
    }
}

impl<'de> Deserializer<'de> for Tracer<'de> {
    type Error = ReadError;

    forward_scalars!();
    forward_scalars!(deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit);
    serde::forward_to_deserialize_any!(unit_struct tuple tuple_struct identifier);

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        self.end::<V, _>(Kind::Opaque)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        self.end::<V, _>(Kind::Ignored)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.1.set(Shape { is_optional: self.0.is_empty(), ..self.1.get() });
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.0.is_empty() { self.end::<V, _>(Kind::List) } else { visitor.visit_seq(self) }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.visit_map(
            if Needed::new(&visitor) == Needed::Struct { Kind::Flattened } else { Kind::Map },
            visitor,
        )
    }

    fn deserialize_struct<V: Visitor<'de>>(self, name: &str, fields: Names, visitor: V) -> Result<V::Value> {
        self.visit_map(
            if scalar::is_duration(name, fields) { Kind::Value } else { Kind::Struct(fields) },
            visitor,
        )
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: Names, visitor: V) -> Result<V::Value> {
        if self.0.is_empty() { self.end::<V, _>(Kind::Enum(variants)) } else { visitor.visit_enum(self) }
    }
}

impl<'de> MapAccess<'de> for Tracer<'de> {
    type Error = ReadError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(name) = self.0.split_off_first() else { return Ok(None) };
        let key = seed.deserialize(Scalar { text: names::decode(name), is_typed: false })?;
        // A derived struct reads the name as an enum with one variant for each field.
        let field = foldhash::fast::FixedState::default().hash_one(discriminant(&key));
        self.1.set(Shape { field, ..self.1.get() });
        Ok(Some(key))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(Self(take(&mut self.0), self.1))
    }
}

impl<'de> SeqAccess<'de> for Tracer<'de> {
    type Error = ReadError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.0.split_off_first().map(|_| self.next_value_seed(seed)).transpose()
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
        self.end::<(), _>(Kind::Value)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.visit_map(Kind::Struct(fields), visitor)
    }
}
