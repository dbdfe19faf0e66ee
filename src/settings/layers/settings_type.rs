//! [`SettingsType`]: the Rust type of settings, for code that is not generic.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::DeserializeOwned;

use crate::base::model::key;
use crate::typed::convert::de::{self, Deserialized};
use crate::typed::convert::read_error::ReadError;
use crate::typed::convert::shape::{self, Shape, ShapeKind};
use crate::typed::convert::source::Layers;

/// A value of the type that was passed to [`Store::settings`](crate::Store::settings).
pub(crate) type AnyValue = Box<dyn Any + Send + Sync>;

/// Why a downcast cannot fail.
pub(crate) const SAME_TYPE: &str = "a builder and its handles have the same type of settings";

/// A name that no struct has as a field.
pub(super) const UNKNOWN_NAME: &str = "?";

/// Deserializes a type, and asks the type what it expects. Paths are relative, such as `/limits/rate`.
#[derive(Clone, Copy)]
pub(crate) struct SettingsType {
    read: fn(Layers<'_>) -> Result<Deserialized<AnyValue>, ReadError>,
    trace: fn(&[&str]) -> Shape,
}

impl SettingsType {
    pub(crate) fn of<T: DeserializeOwned + Send + Sync + 'static>() -> Self {
        let read = |layers: Layers<'_>| {
            let Deserialized { value, unknown, plain, secrets } = de::read_layers::<T>(layers)?;
            Ok(Deserialized { value: Box::new(value) as AnyValue, unknown, plain, secrets })
        };
        Self { read, trace: shape::trace::<T> }
    }

    /// Deserializes the type from `layers`. A panic becomes an error.
    pub(crate) fn read(self, layers: Layers<'_>) -> Result<Deserialized<AnyValue>, ReadError> {
        catch_unwind(AssertUnwindSafe(|| (self.read)(layers))).unwrap_or_else(|panic| {
            let reason = format!("its type panicked: {}", panic_message(&*panic));
            Err(ReadError { reason, key: None, clue: None })
        })
    }

    /// Returns what the type expects at `path`. The values of settings depend on the result, so it is the
    /// same in all builds.
    pub(super) fn shape(self, path: &str) -> Shape {
        (self.trace)(&Vec::from_iter(key::parts(path)))
    }

    /// Like [`SettingsType::shape`], but learns nothing in builds where panics abort. A handwritten
    /// `Deserialize` may unwrap the error that ends a trace, and a report is not worth a crash.
    pub(crate) fn shape_for_report(self, path: &[&str]) -> Shape {
        if cfg!(panic = "unwind") { (self.trace)(path) } else { Shape::default() }
    }

    /// Returns the beginning of `path` that is known to contain no name from inside a secret.
    pub(crate) fn public_part(self, path: &str) -> &str {
        let names = Vec::from_iter(key::parts(path));
        let mut end = 0;
        for (depth, name) in names.iter().enumerate() {
            match self.shape_for_report(&names[..depth]).kind {
                ShapeKind::Struct(_) | ShapeKind::Enum(_) | ShapeKind::Map | ShapeKind::List => {}
                ShapeKind::Flattened if self.field_id(&path[..end], name).is_some() => {}
                _ => break,
            }
            end += 1 + name.len();
        }
        &path[..end]
    }

    /// Identifies the field that `name` sets in the struct at `path`. A field and its aliases have the same
    /// id. Returns `None` unless the struct itself has such a field, so also for a field behind `flatten`.
    pub(super) fn field_id(self, path: &str, name: &str) -> Option<u64> {
        if !matches!(self.shape(path).kind, ShapeKind::Struct(_) | ShapeKind::Flattened) {
            return None;
        }
        let id = |name| (self.trace)(&Vec::from_iter(key::parts(path).chain([name, shape::NAME_ONLY]))).field;
        id(name).filter(|found| Some(*found) != id(UNKNOWN_NAME))
    }
}

/// Returns the message of a panic, or a placeholder if its payload is not a string.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}
