//! [`Secret`] wraps a setting, such as a password, to keep it out of logs and error messages.
//!
//! The store has to know which keys hold secrets, and has to be able to write their real values. serde offers
//! no way to pass such information between a type and its serializer or deserializer, so this module uses
//! thread-local variables.

use std::cell::Cell;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use super::convert::read_error::MISSING;

/// Text that `Debug` and serializers show instead of a secret.
pub(crate) const REDACTED: &str = "[secret]";

/// The error message for an attempt to read or write the placeholder `[secret]` as a setting. Such a value
/// probably comes from redacted output, and must not replace the real secret.
pub(super) const REDACTED_ERROR: &str = "[secret] stands for a value that was hidden: write the value itself";

/// A setting that must not be printed, such as a password. It deserializes like `T`, and only
/// [`Secret::expose`] reveals the value: `Debug` and serializers write `[secret]`.
///
/// Errors name the key of a secret, but not its value.
///
/// Running settings tell the store which keys are secret, so that the CLI and the web page can mask the
/// values. Masking normally covers keys that have no value yet, such as future entries of a map. But in these
/// positions, a secret is recognized only while it has a value:
///
/// - in a tuple, or in a deeper level of a recursive type;
/// - in a map whose keys are neither text nor numbers;
/// - under `flatten`, `tag` or `untagged`, where the fields that serde reads together with it are masked too.
///
/// A [`Table`](crate::Table) masks each field of its entries in which it has written a secret, or whole entries in a format
/// of your own.
///
/// ```
/// use spinney::{Store, settings::Secret};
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
    /// Wraps `value`, so that `Debug` and serializers show `[secret]` in its place.
    pub const fn new(value: T) -> Self {
        Self(value)
    }

    /// Returns the real value of the secret. Take care not to log it.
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
    /// True while this thread serializes settings in order to write them to the store. A `Secret` then
    /// serializes its real value instead of `[secret]`.
    static IS_EXPOSED: Cell<bool> = const { Cell::new(false) };
    /// The number of secrets that this thread has serialized.
    static SERIALIZED: Cell<u64> = const { Cell::new(0) };
    /// Whether this thread is currently deserializing a `Secret`, and if so, whether the deserializer has
    /// identified the key that the value comes from.
    static READ_STATE: Cell<SecretReadState> = const { Cell::new(SecretReadState::Nothing) };
    /// True if this thread has deserialized a `Secret` without learning which key it came from. The whole
    /// enclosing value must then be treated as secret.
    static HAS_UNLOCATED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretReadState {
    Nothing,
    /// A `Secret` is being deserialized, but the key that it comes from is not known yet. It stays unknown if
    /// serde supplies the value from its own buffer, as it does for flattened and untagged types.
    Unlocated,
    Located,
}

/// Holds the value that the thread-local `READ_STATE` had before a `Secret` began to be deserialized, and
/// restores it when dropped, even after a panic. If the secret's key was never identified, it also sets
/// `HAS_UNLOCATED`.
struct OuterReadState(SecretReadState);

impl Drop for OuterReadState {
    fn drop(&mut self) {
        if READ_STATE.replace(self.0) == SecretReadState::Unlocated {
            HAS_UNLOCATED.set(true);
        }
    }
}

/// Returns true if this thread is currently deserializing a `Secret`. A deserializer calls this when it reads
/// a key, to learn whether that key must be treated as secret. The call therefore also notes that the
/// secret's key has been identified.
pub(super) fn locate() -> bool {
    let is_reading = READ_STATE.get() != SecretReadState::Nothing;
    if is_reading {
        READ_STATE.set(SecretReadState::Located);
    }
    is_reading
}

/// Runs `read`, which deserializes a value, and returns its result and a flag. The flag is true if the value
/// contains a `Secret` whose key in the store could not be identified, so that the caller must treat the
/// whole value as secret.
///
/// Calls can be nested, one for each level of the value. Only the innermost call around such a secret reports
/// it.
pub(super) fn with_unlocated<R>(read: impl FnOnce() -> R) -> (R, bool) {
    let outer = HAS_UNLOCATED.take();
    (read(), HAS_UNLOCATED.replace(outer))
}

/// Runs `serialize`, during which each `Secret` on this thread serializes its real value instead of
/// `[secret]`. This is only for converting settings and the entries of tables into their stored form.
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

/// Runs `serialize`, and also returns whether it has met a secret.
pub(super) fn watch_for_secrets<R>(serialize: impl FnOnce() -> R) -> (R, bool) {
    let before = SERIALIZED.get();
    (serialize(), SERIALIZED.get() != before)
}

impl<T: Serialize> Serialize for Secret<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        SERIALIZED.set(SERIALIZED.get() + 1);
        if IS_EXPOSED.get() { self.0.serialize(serializer) } else { serializer.serialize_str(REDACTED) }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Secret<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let outer = OuterReadState(READ_STATE.replace(SecretReadState::Unlocated));
        let result = T::deserialize(deserializer);
        let has_node = READ_STATE.get() == SecretReadState::Located;
        drop(outer);

        match result {
            Ok(value) => Ok(Self(value)),
            // serde also calls this function for a missing field, and that error contains no value, so pass
            // it on. The error type is generic here, so only the text identifies the error.
            Err(error) if !has_node && error.to_string() == MISSING => Err(error),
            // The error from deserializing `T` may quote the secret, so replace it with a fixed message.
            Err(_) => Err(D::Error::custom("the secret has another type, or is redacted")),
        }
    }
}
