//! [`EditResult`]: what the closure of an update may return.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// What the closure of [`Table::update`](super::Table::update) returns. An `Err` cancels the edit.
///
/// To return a type of your own, wrap it in `Some` or `Ok`, or write `impl spinney::EditResult for MyType {}`.
#[diagnostic::on_unimplemented(
    message = "an update cannot tell whether a `{Self}` is an error that cancels the edit",
    note = "return `Some(value)` or `Ok(value)` instead, or write `impl spinney::EditResult for {Self} {{}}`"
)]
pub trait EditResult {
    /// Whether the edit has failed, so that nothing is written. Default: `false`.
    fn is_failure(&self) -> bool {
        false
    }
}

impl<T, E> EditResult for Result<T, E> {
    fn is_failure(&self) -> bool {
        self.is_err()
    }
}

macro_rules! never_failures {
    ($([$($parameter:tt)*] $type:ty,)*) => { $(impl<$($parameter)*> EditResult for $type {})* };
}

never_failures! {
    [] (), [] bool, [] char, [] String, [] &str, [] Duration, [] SystemTime, [] f32, [] f64,
    [] u8, [] u16, [] u32, [] u64, [] u128, [] usize, [] i8, [] i16, [] i32, [] i64, [] i128, [] isize,
    [T] Option<T>, [T] Vec<T>, [T] VecDeque<T>, [T] BTreeSet<T>, [T, S] HashSet<T, S>, [T: ?Sized] Arc<T>,
    [K, V] BTreeMap<K, V>, [K, V, S] HashMap<K, V, S>, [T, const N: usize] [T; N],
    [A, B] (A, B), [A, B, C] (A, B, C), [A, B, C, D] (A, B, C, D),
}
