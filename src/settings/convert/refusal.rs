//! [`Refusal`]: content that a type did not accept. serde creates its errors without any context, so they are
//! collected for the thread.

use std::cell::RefCell;
use std::mem::{self, ManuallyDrop};

use serde::de::Expected;

thread_local! {
    /// Refusals of the current pass, in their order.
    ///
    /// It is empty between passes. Without a destructor, it is still available to those of other thread-local values.
    static REFUSALS: RefCell<ManuallyDrop<Vec<Refusal>>> = RefCell::default();
}

/// Content that a type did not accept.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    /// Text, by its address.
    Text(usize, Needed),
    /// [`Probe`](super::probe::Probe), by its number.
    Probe(usize, Needed),
    /// Name of a field or variant, by its address, with the names that the type has.
    Name(usize, &'static [&'static str]),
}

impl Refusal {
    /// Runs `pass`, and returns its result with the content that was refused meanwhile.
    pub(crate) fn during<T>(pass: impl FnOnce() -> T) -> (T, Vec<Self>) {
        let replace = |new| REFUSALS.with_borrow_mut(|refusals| mem::replace(&mut **refusals, new));
        let outer = replace(Vec::new());
        let result = pass();
        (result, replace(outer))
    }

    /// Adds this refusal to those of the current pass.
    pub(crate) fn report(self) {
        REFUSALS.with_borrow_mut(|refusals| refusals.push(self));
    }
}

/// Kind of content that a type needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needed {
    /// Type or variant without content.
    Unit,
    Bool,
    /// `f32`, to which serde converts any number.
    SmallFloat,
    List,
    Map,
    Struct,
    /// Enum whose variant is a value or the only key of a map.
    Variant,
    Other,
}

impl Needed {
    /// Classifies the description of a visitor: serde has no other account of a type.
    pub(crate) fn new(expected: &dyn Expected) -> Self {
        match expected.to_string().as_str() {
            "a boolean" => Self::Bool,
            "f32" => Self::SmallFloat,
            "string or map" => Self::Variant,
            text if text.starts_with("unit") => Self::Unit,
            text if text.starts_with("struct ") => Self::Struct,
            text if ["sequence", "array", "tuple"].iter().any(|list| text.contains(list)) => Self::List,
            text if text.contains("map") => Self::Map,
            _ => Self::Other,
        }
    }
}
