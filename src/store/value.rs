//! [`IntoValue`]: types that can be written as values.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::base::model::duration;
use crate::base::model::ids::Index;
use crate::state::tree::Value;

/// Type that can be written as the value of a file. Text and bytes are stored unchanged. Numbers, booleans,
/// addresses, durations and indexes are stored as text, in the form that
/// [`Node::deserialize`](crate::Node::deserialize) reads.
///
/// ```
/// # use std::time::Duration;
/// let store = spinney::Store::in_memory();
/// store.set("/name", "web")?;
/// store.set("/port", 8080)?;
/// store.set("/tls", true)?;
/// store.set("/timeout", Duration::from_secs(30))?;
/// store.set("/logo", vec![0x89, 0x50])?;
/// assert_eq!(store.get("/port")?.text(), Some("8080"));
/// assert_eq!(store.get("/timeout")?.text(), Some("30s"));
///
/// let lock = store.lock("/jobs/reindex").acquire().wait()?;
/// store.set("/jobs/last", lock.token())?;
/// assert_eq!(store.get("/jobs/last")?.parse(), Some(lock.token().get()));
/// # Ok::<(), spinney::Error>(())
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be written as a value",
    note = "write a type with `Display` as `value.to_string()`, and a struct, map or list with `Transaction::write`"
)]
pub trait IntoValue {
    /// Returns the bytes of the value.
    fn into_value(self) -> Vec<u8>;
}

impl IntoValue for Vec<u8> {
    fn into_value(self) -> Vec<u8> {
        self
    }
}

impl IntoValue for String {
    fn into_value(self) -> Vec<u8> {
        self.into_bytes()
    }
}

impl<T: AsRef<[u8]> + ?Sized> IntoValue for &T {
    fn into_value(self) -> Vec<u8> {
        self.as_ref().to_vec()
    }
}

impl<const N: usize> IntoValue for [u8; N] {
    fn into_value(self) -> Vec<u8> {
        self.to_vec()
    }
}

impl IntoValue for Duration {
    fn into_value(self) -> Vec<u8> {
        duration::format(self).into_bytes()
    }
}

macro_rules! as_text {
    ($($type:ty)*) => {$(
        impl IntoValue for $type {
            fn into_value(self) -> Vec<u8> {
                self.to_string().into_bytes()
            }
        }
    )*};
}

as_text!(bool char f32 f64 i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize IpAddr SocketAddr Index);

pub(super) fn value(from: impl IntoValue) -> Value {
    Value::new(from.into_value())
}
