//! Records each value that the target type rejects during deserialization, as a [`Refusal`].
//!
//! serde creates errors through functions that have no access to the deserializer, so the refusals are
//! collected in a thread-local list.

use std::cell::RefCell;
use std::mem::{self, ManuallyDrop};

use serde::de::Expected;

use super::read_error::ReadError;

/// What serde says that it expects if it reads an enum from its buffer.
pub(super) const EXPECTED_ENUM: &str = "string or map";

thread_local! {
    /// The values that the target type has rejected in the current deserialization attempt, in order. It is
    /// `None` between attempts.
    ///
    /// `ManuallyDrop` avoids a destructor, so that the list stays usable while other thread-local values are
    /// being destroyed. Nothing leaks, because each attempt removes its list when it ends.
    static REFUSALS: RefCell<ManuallyDrop<Option<Vec<Refusal>>>> = RefCell::default();
}

/// Replaces this thread's list of the values that were rejected during deserialization, and returns the
/// previous list.
fn replace_refusals(new: Option<Vec<Refusal>>) -> Option<Vec<Refusal>> {
    REFUSALS.with_borrow_mut(|refusals| mem::replace(&mut **refusals, new))
}

/// Deserialization attempts can be nested, and each collects the values that were rejected in a thread-local
/// list. This holds the outer attempt's list while an inner one runs, and restores it when dropped, even
/// after a panic.
struct OuterRefusals(Option<Vec<Refusal>>);

impl Drop for OuterRefusals {
    fn drop(&mut self) {
        replace_refusals(self.0.take());
    }
}

/// A value or name that the type being deserialized did not accept.
pub(crate) enum Refusal {
    /// Any error but a missing field. It is recorded in addition to the other variants.
    Error(ReadError),
    /// The type being deserialized rejected a string. Holds the string's memory address, which identifies the
    /// node that it was borrowed from, and what the type expected instead.
    Text(usize, Needed),
    /// The target type rejected a [`Probe`](super::probe::Probe), a dummy value that was passed to find out
    /// what it expects. Holds the probe's number, and what the type expected.
    Probe(usize, Needed),
    /// The type being deserialized did not recognize a field or variant name. Holds the name's memory
    /// address, which identifies the node that it was borrowed from, and the names that the type accepts.
    Name(usize, &'static [&'static str]),
    /// The type rejected the [`Marker`](super::trial::Marker) of a trial. Holds what the type expected.
    Marker(Needed),
}

impl Refusal {
    /// Runs the deserialization attempt `pass`, and returns its result along with the values and names that
    /// the target type rejected during it.
    pub(crate) fn during<T>(pass: impl FnOnce() -> T) -> (T, Vec<Self>) {
        let _outer = OuterRefusals(replace_refusals(Some(Vec::new())));
        let result = pass();
        (result, replace_refusals(None).unwrap_or_default())
    }

    /// Adds this rejected value to the thread-local list that [`Refusal::during`] returns, so that the next
    /// deserialization attempt can present the value differently.
    ///
    /// Outside of an attempt, the refusal is discarded, because nothing would ever remove it from the list.
    pub(crate) fn report(self) {
        REFUSALS.with_borrow_mut(|refusals| {
            if let Some(refusals) = &mut **refusals {
                refusals.push(self);
            }
        });
    }
}

/// The kind of value that the type being deserialized expects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needed {
    /// A unit type or unit variant.
    Unit,
    Bool,
    /// An `f32`. It needs its own range check, because serde casts any number to `f32`, even one that is too
    /// large.
    SmallFloat,
    List,
    Map,
    Struct,
    /// An enum, given either as the variant's name or as a map whose only key is that name.
    Variant,
    InternallyTagged,
    /// The tag of an internally tagged enum.
    Tag,
    Other,
}

impl Needed {
    /// Infers which kind of value a type expects from its serde visitor's "expecting" message, such as "a
    /// boolean", because serde offers no other description of a type.
    pub(crate) fn new(expected: &dyn Expected) -> Self {
        match expected.to_string().as_str() {
            "a boolean" => Self::Bool,
            "f32" => Self::SmallFloat,
            EXPECTED_ENUM => Self::Variant,
            "variant identifier" => Self::Tag,
            text if text.starts_with("internally tagged") => Self::InternallyTagged,
            text if text.starts_with("unit") => Self::Unit,
            text if text.starts_with("struct ") => Self::Struct,
            text if ["sequence", "array", "tuple"].iter().any(|list| text.contains(list)) => Self::List,
            text if text.contains("map") => Self::Map,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::convert::shape::trace;

    #[test]
    fn no_refusal_is_kept_outside_of_an_attempt() {
        let trace_unknown_variant = || trace::<Result<u8, u8>>(&["Unknown"]);
        let (_, refusals) = Refusal::during(trace_unknown_variant);
        assert!(matches!(refusals[..], [Refusal::Name(..), Refusal::Error(_)]));

        trace_unknown_variant();
        assert!(replace_refusals(None).is_none());

        let panicked = std::panic::catch_unwind(|| Refusal::during::<()>(|| panic!("a faulty type")));
        assert!(panicked.is_err());
        assert!(replace_refusals(None).is_none());
    }
}
