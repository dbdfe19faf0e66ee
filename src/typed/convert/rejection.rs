//! Records each value that the target type rejects during deserialization, as a [`Rejection`].
//! [`hints`](super::hints) uses the rejections of one deserialization attempt, or *pass*, to prepare the next
//! pass.
//!
//! serde creates errors through functions that have no access to the deserializer, so the rejections are
//! collected in a thread-local list.

use std::cell::Cell;
use std::io::Write as _;
use std::mem::ManuallyDrop;

use serde::de::Expected;

use super::read_error::ReadError;

/// serde's "expecting" message for an enum that it reads from its buffer.
pub(super) const EXPECTED_ENUM: &str = "string or map";

/// The beginning of that message for a derived struct.
const STRUCT_PREFIX: &str = "struct ";

thread_local! {
    /// The rejections of the current pass, in order. `None` between passes.
    ///
    /// `ManuallyDrop` avoids a destructor, so that the list stays usable while other thread-local values are
    /// being destroyed. Nothing leaks, because each pass removes its list when it ends.
    static REJECTIONS: Cell<ManuallyDrop<Option<Vec<Rejection>>>> = const { Cell::new(ManuallyDrop::new(None)) };
}

/// Replaces this thread's list of rejections, and returns the previous list.
#[inline]
fn replace_rejections(new: Option<Vec<Rejection>>) -> Option<Vec<Rejection>> {
    ManuallyDrop::into_inner(REJECTIONS.replace(ManuallyDrop::new(new)))
}

/// Holds the rejections of an outer pass while a nested pass runs, and restores them when dropped, even after
/// a panic.
struct OuterRejections(Option<Vec<Rejection>>);

impl Drop for OuterRejections {
    fn drop(&mut self) {
        replace_rejections(self.0.take());
    }
}

/// A value or name that the type being deserialized did not accept.
pub(crate) enum Rejection {
    /// Any error but a missing field. It is recorded in addition to the other variants.
    Error(ReadError),
    /// A rejected string. Holds the string's memory address, which identifies its node, and what the type
    /// expected instead.
    Text(usize, ExpectedKind),
    /// A rejected [`Probe`](super::probe::Probe). Holds the probe's number, and what the type expected.
    Probe(usize, ExpectedKind),
    /// An unknown field or variant name. Holds the name's memory address, and the names that the type
    /// accepts.
    Name(usize, &'static [&'static str]),
    /// The type rejected the [`Marker`](super::trial::Marker) of a trial. Holds what the type expected.
    Marker(ExpectedKind),
}

impl Rejection {
    /// Runs `pass`, and returns its result along with its rejections.
    #[inline]
    pub(crate) fn during<T>(pass: impl FnOnce() -> T) -> (T, Vec<Self>) {
        let _outer = OuterRejections(replace_rejections(Some(Vec::new())));
        let result = pass();
        (result, replace_rejections(None).unwrap_or_default())
    }

    /// Adds this rejection to the list that [`Rejection::during`] returns.
    ///
    /// Outside a pass, the rejection is discarded, because nothing would ever remove it from the list.
    pub(crate) fn report(self) {
        if let Some(mut rejections) = replace_rejections(None) {
            rejections.push(self);
            replace_rejections(Some(rejections));
        }
    }
}

/// The kind of value that the type being deserialized expects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpectedKind {
    /// A unit type or unit variant.
    Unit,
    Bool,
    /// An `f32`. It needs its own range check, because serde casts any number to `f32`, even one that is too
    /// large.
    SmallFloat,
    List,
    Map,
    Struct,
    /// `std::time::Duration`, which only [`Rejection::Text`] tells from other structs.
    Duration,
    /// An enum, given either as the variant's name or as a map whose only key is that name.
    Variant,
    InternallyTagged,
    /// The tag of an internally tagged enum.
    Tag,
    Other,
}

impl ExpectedKind {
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
            text if text.starts_with(STRUCT_PREFIX) => Self::Struct,
            text if ["sequence", "array", "tuple"].iter().any(|list| text.contains(list)) => Self::List,
            text if text.contains("map") => Self::Map,
            _ => Self::Other,
        }
    }

    /// Whether [`ExpectedKind::new`] gives [`ExpectedKind::Struct`]. Each map is asked, so this allocates nothing.
    pub(crate) fn is_struct(expected: &dyn Expected) -> bool {
        let mut start = [0; STRUCT_PREFIX.len()];
        // The write fails once the buffer is full.
        let _ = write!(&mut start[..], "{expected}");
        start == STRUCT_PREFIX.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::typed::convert::shape::trace;

    #[test]
    fn no_rejection_is_kept_outside_a_pass() {
        let trace_unknown_variant = || trace::<Result<u8, u8>>(&["Unknown"]);
        let (_, rejections) = Rejection::during(trace_unknown_variant);
        assert!(matches!(rejections[..], [Rejection::Name(..), Rejection::Error(_)]));

        trace_unknown_variant();
        assert!(replace_rejections(None).is_none());

        let panicked = std::panic::catch_unwind(|| Rejection::during::<()>(|| panic!("a faulty type")));
        assert!(panicked.is_err());
        assert!(replace_rejections(None).is_none());
    }
}
