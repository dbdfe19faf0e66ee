//! [`Secret`]: a value that is not printed.

use std::cell::Cell;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use super::convert::read_error::MISSING;

/// Text that `Debug` and serializers show instead of a secret.
pub(crate) const REDACTED: &str = "[secret]";

/// Reason why [`REDACTED`] is neither read nor written.
pub(super) const REDACTED_ERROR: &str = "[secret] stands for a value that was hidden: write the value itself";

/// Setting that is not printed, such as a password. It deserializes like `T`, and only [`Secret::expose`]
/// shows it: `Debug` and serializers write `[secret]`.
///
/// Errors name the key of a secret, but not its value.
///
/// ```
/// use spinney::{Secret, Store};
///
/// let store = Store::in_memory();
/// store.set("/app/password", "hunter2")?;
/// let password: Secret<String> = store.get("/app/password")?.deserialize()?;
/// assert_eq!(password.expose(), "hunter2");
/// assert_eq!(format!("{password:?}"), "[secret]");
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret<T>(T);

impl<T> Secret<T> {
    /// Creates a secret.
    pub const fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the value.
    pub const fn expose(&self) -> &T {
        &self.0
    }
}

impl<T> From<T> for Secret<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

thread_local! {
    /// Whether the current serializer writes to the store.
    static IS_EXPOSED: Cell<bool> = const { Cell::new(false) };
    /// Whether a secret is being read, and whether its node is known.
    static READING: Cell<Reading> = const { Cell::new(Reading::Nothing) };
    /// Whether a secret was read whose node is not known.
    static HAS_UNLOCATED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Nothing,
    /// Secret from a buffer of serde, unless a node turns up.
    Unlocated,
    Located,
}

/// Restores the state from before a secret, also after a panic.
struct Outer(Reading);

impl Drop for Outer {
    fn drop(&mut self) {
        if READING.replace(self.0) == Reading::Unlocated {
            HAS_UNLOCATED.set(true);
        }
    }
}

/// Whether a secret is being read. The caller knows its node.
pub(super) fn locate() -> bool {
    let is_reading = READING.get() != Reading::Nothing;
    if is_reading {
        READING.set(Reading::Located);
    }
    is_reading
}

/// Runs `read`. Also returns whether it has read a secret whose node is not known, outside of a further call of this.
pub(super) fn with_unlocated<R>(read: impl FnOnce() -> R) -> (R, bool) {
    let outer = HAS_UNLOCATED.take();
    (read(), HAS_UNLOCATED.replace(outer))
}

/// Runs `serialize` with the values of all secrets. Only the store itself calls this.
pub(super) fn exposed<R>(serialize: impl FnOnce() -> R) -> R {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_EXPOSED.set(self.0);
        }
    }
    let _restore = Restore(IS_EXPOSED.replace(true));
    serialize()
}

impl<T: Serialize> Serialize for Secret<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if IS_EXPOSED.get() { self.0.serialize(serializer) } else { serializer.serialize_str(REDACTED) }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Secret<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let outer = Outer(READING.replace(Reading::Unlocated));
        let result = T::deserialize(deserializer);
        let has_node = READING.get() == Reading::Located;
        drop(outer);

        match result {
            Ok(value) => Ok(Self(value)),
            // serde also calls this function for a field that is missing. That error names the field and contains no value.
            // Its type is generic here, so only its text identifies it.
            Err(error) if !has_node && error.to_string() == MISSING => Err(error),
            // Any other error of `T` may contain the value.
            Err(_) => Err(D::Error::custom("the secret has another type, or is redacted")),
        }
    }
}
