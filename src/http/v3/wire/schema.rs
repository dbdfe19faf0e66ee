//! A small reflection layer that presents any message as a list of typed fields.
//!
//! [`protobuf`](super::protobuf) and [`json`](super::json) read and write messages only through the traits in
//! this file. Each message is therefore declared once, and neither encoding needs code for specific messages.

use std::fmt;

use bytes::Bytes;

/// Maximum depth of messages within a message. A nested transaction takes two levels.
pub(crate) const DEPTH_MAX: usize = 66;

/// Maximum total number of list items in a request. Limiting the request's size is not enough to bound its
/// memory, because two bytes of input can decode to an operation that occupies 150 bytes.
pub(crate) const ITEMS_MAX: usize = 16_384;

/// A message of etcd's API.
pub(crate) trait Message: Send + Sync {
    /// Returns the tag and the JSON name of each field.
    fn names(&self) -> &'static [(u32, &'static str)];
    /// Calls `visit` with the tag, the JSON name and the value of each field.
    fn visit(&self, visit: &mut dyn FnMut(u32, &str, Value<'_>));
    /// Returns the field with this tag, for a decoder to set.
    fn field(&mut self, tag: u32) -> Option<Slot<'_>>;
}

/// A Rust type that can be a field of a message. Encoders read it through `value`, and decoders write it
/// through `slot`.
pub(crate) trait Field: Default {
    fn value(&self) -> Value<'_>;
    fn slot(&mut self) -> Slot<'_>;
}

/// A typed reference to the value of a field, which an encoder reads.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Absent,
    Bool(&'a bool),
    Signed(&'a i64),
    Unsigned(&'a u64),
    Unsigned32(&'a u32),
    /// The number of a variant, and its name unless the variant stands for unknown numbers.
    Enum(u64, Option<&'static str>),
    Bytes(&'a Bytes),
    Text(&'a String),
    Message(&'a dyn Message),
    List(&'a dyn List),
}

/// A typed mutable reference to a field, into which a decoder writes.
pub(crate) enum Slot<'a> {
    Bool(&'a mut bool),
    Signed(&'a mut i64),
    Unsigned(&'a mut u64),
    Unsigned32(&'a mut u32),
    Enum(&'a mut dyn Enum),
    Bytes(&'a mut Bytes),
    Text(&'a mut String),
    Message(&'a mut dyn Message),
    List(&'a mut dyn List),
}

/// A protobuf enum whose variants are numbered consecutively from 0.
pub(crate) trait Enum {
    fn names(&self) -> &'static [&'static str];
    /// Sets `self` to the variant with this number. Returns `None` if the enum does not accept the number.
    fn select(&mut self, number: u64) -> Option<()>;
}

/// A repeated field.
pub(crate) trait List {
    fn item(&self, position: usize) -> Option<Value<'_>>;
    /// Appends an item with the default value.
    fn append(&mut self) -> Slot<'_>;
    /// Whether the items are numbers, which protobuf may pack into one field.
    fn has_numbers(&self) -> bool;
}

impl dyn List + '_ {
    pub(crate) fn items(&self) -> impl Iterator<Item = Value<'_>> {
        (0..).map_while(|position| self.item(position))
    }
}

impl Value<'_> {
    /// Whether both encodings omit a field with this value.
    pub(crate) fn is_default(self) -> bool {
        match self {
            Self::Absent | Self::Bool(false) | Self::Signed(0) | Self::Unsigned(0) | Self::Enum(0, _) => true,
            Self::Unsigned32(number) => *number == 0,
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::Text(text) => text.is_empty(),
            Self::List(list) => list.item(0).is_none(),
            _ => false,
        }
    }
}

/// Estimates the size of `message` in protobuf without encoding it. The estimate can be slightly too low.
pub(crate) fn estimated_bytes(message: &dyn Message) -> usize {
    let mut bytes = 0;
    message.visit(&mut |_, _, value| {
        if !value.is_default() {
            bytes += estimated_field_bytes(value);
        }
    });
    bytes
}

fn estimated_field_bytes(value: Value<'_>) -> usize {
    let further_bytes = match value {
        Value::Signed(number) => number.cast_unsigned().max(1).ilog2() as usize / 7,
        Value::Unsigned(number) => number.max(&1).ilog2() as usize / 7,
        Value::Unsigned32(number) => number.max(&1).ilog2() as usize / 7,
        Value::Bytes(bytes) => bytes.len(),
        Value::Text(text) => text.len(),
        Value::Message(message) => estimated_bytes(message),
        Value::List(list) => return list.items().map(estimated_field_bytes).sum(),
        Value::Absent | Value::Bool(_) | Value::Enum(..) => 0,
    };
    // Every field starts with one byte for its tag, and the first byte of its number or length.
    2 + further_bytes
}

/// The reason why a request could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    Syntax,
    /// The value of the named field has the wrong type or is invalid, such as an unknown enum variant.
    Field(&'static str),
    TooDeep,
    TooManyItems,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => f.write_str("the request is not a well-formed message"),
            Self::Field(name) => write!(f, "the field \"{name}\" has an invalid value"),
            Self::TooDeep => write!(f, "the request nests more than {DEPTH_MAX} messages"),
            Self::TooManyItems => write!(f, "the lists of the request have more than {ITEMS_MAX} items"),
        }
    }
}

/// Appends a default item to `list`, and returns it for the decoder to fill in. `items` counts the list items
/// in the whole request, and the call fails if that count exceeds [`ITEMS_MAX`].
pub(crate) fn append<'a>(list: &'a mut dyn List, items: &mut usize) -> Result<Slot<'a>, Malformed> {
    *items += 1;
    if *items > ITEMS_MAX { Err(Malformed::TooManyItems) } else { Ok(list.append()) }
}

impl<T: Field> List for Vec<T> {
    fn item(&self, position: usize) -> Option<Value<'_>> {
        self.get(position).map(T::value)
    }

    fn append(&mut self) -> Slot<'_> {
        let position = self.len();
        self.push(T::default());
        self[position].slot()
    }

    fn has_numbers(&self) -> bool {
        !matches!(T::default().value(), Value::Bytes(_) | Value::Text(_) | Value::Message(_))
    }
}

impl<T: Field> Field for Option<T> {
    fn value(&self) -> Value<'_> {
        self.as_ref().map_or(Value::Absent, T::value)
    }

    fn slot(&mut self) -> Slot<'_> {
        self.get_or_insert_default().slot()
    }
}

/// Implements [`Field`] for types that map directly to one variant of [`Value`] and [`Slot`].
macro_rules! fields {
    ($($variant:ident$(<$item:ident>)?($type:ty)),*) => {$(
        impl$(<$item: Field>)? Field for $type {
            fn value(&self) -> Value<'_> {
                Value::$variant(self)
            }

            fn slot(&mut self) -> Slot<'_> {
                Slot::$variant(self)
            }
        }
    )*};
}

fields!(Bool(bool), Signed(i64), Unsigned(u64), Unsigned32(u32), Bytes(Bytes), Text(String), List<T>(Vec<T>));

/// Declares message structs. A field is written as `tag name: Type`, or as `tag name "jsonName": Type` if its
/// JSON name differs.
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($tag:literal $field:ident $($json:literal)?: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type,)*
        }

        fields!(Message($name));

        #[allow(unused_variables, reason = "a message may have no fields")]
        impl Message for $name {
            fn names(&self) -> &'static [(u32, &'static str)] {
                // `[..][0]` picks the explicit JSON name if there is one, and otherwise the field's name.
                const { &[$(($tag, [$($json,)? stringify!($field)][0])),*] }
            }

            fn visit(&self, visit: &mut dyn FnMut(u32, &str, Value<'_>)) {
                $(visit($tag, [$($json,)? stringify!($field)][0], self.$field.value());)*
            }

            fn field(&mut self, tag: u32) -> Option<Slot<'_>> {
                match tag {
                    $($tag => Some(self.$field.slot()),)*
                    _ => None,
                }
            }
        }
    )*};
}

/// Declares messages that consist of a protobuf `oneof`, as Rust enums. The variant `Empty` means that no
/// field is set.
macro_rules! oneofs {
    ($($name:ident { $($tag:literal $json:literal $variant:ident($type:ty)),* $(,)? })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) enum $name {
            #[default]
            Empty,
            $($variant($type),)*
        }

        fields!(Message($name));

        impl Message for $name {
            fn names(&self) -> &'static [(u32, &'static str)] {
                &[$(($tag, $json)),*]
            }

            fn visit(&self, visit: &mut dyn FnMut(u32, &str, Value<'_>)) {
                match self {
                    Self::Empty => {}
                    $(Self::$variant(message) => visit($tag, $json, message.value()),)*
                }
            }

            fn field(&mut self, tag: u32) -> Option<Slot<'_>> {
                *self = match tag {
                    $($tag => Self::$variant(Default::default()),)*
                    _ => return None,
                };
                match self {
                    Self::Empty => None,
                    $(Self::$variant(message) => Some(message.slot()),)*
                }
            }
        }
    )*};
}

/// Declares protobuf enums. Each variant is followed by its JSON name, and is numbered by its position.
///
/// `; else Name` adds a variant for all other numbers, so that the handler can treat them as etcd does.
/// Without it, the decoder refuses such a number.
macro_rules! enums {
    ($($name:ident { $($variant:ident $json:literal),* $(; else $other:ident)? })*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($variant,)*
            $($other,)?
        }

        impl Default for $name {
            fn default() -> Self {
                [$(Self::$variant),*][0]
            }
        }

        impl Enum for $name {
            fn names(&self) -> &'static [&'static str] {
                &[$($json),*]
            }

            fn select(&mut self, number: u64) -> Option<()> {
                let known = [$(Self::$variant),*].into_iter().find(|variant| *variant as u64 == number);
                let selected = known$(.or(Some(Self::$other)))?;
                *self = selected?;
                Some(())
            }
        }

        impl Field for $name {
            fn value(&self) -> Value<'_> {
                Value::Enum(*self as u64, self.names().get(*self as usize).copied())
            }

            fn slot(&mut self) -> Slot<'_> {
                Slot::Enum(self)
            }
        }
    )*};
}

pub(super) use {enums, fields, messages, oneofs};
