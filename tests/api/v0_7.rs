//! API compatibility test for version 0.7. It uses every public item that 0.7 (commit ada949e2) added to 0.6, so it
//! stops compiling if the library loses one of them. `v0_2.rs` to `v0_6.rs` cover the older items.
//!
//! Each function repeats the signature of its namesake in 0.7, and calls it. It therefore stands for all arguments
//! that an application can pass. Nothing here runs.
//!
//! If this file does not compile, fix the library: add the new name or path beside the old one.

#![allow(dead_code, reason = "the code is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::settings::{Current, Live, Origin, SettingsBuilder, Updates, UpdatesIter};
use spinney::{Error, Store, View};

fn store_get_as<T: DeserializeOwned>(this: &Store, key: impl AsRef<str>) -> Result<Option<T>, Error> {
    this.get_as::<T>(key)
}

fn view_get_as<T: DeserializeOwned>(this: &View, key: impl AsRef<str>) -> Result<Option<T>, Error> {
    this.get_as::<T>(key)
}

fn defaults<T: Send + Sync + 'static>(
    this: SettingsBuilder<T>,
    values: impl Serialize,
) -> SettingsBuilder<T> {
    this.defaults(values)
}

fn override_value<T: Send + Sync + 'static>(
    this: SettingsBuilder<T>,
    path: &str,
    value: Option<impl Serialize>,
) -> SettingsBuilder<T> {
    this.override_value(path, value)
}

fn keep_open<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> SettingsBuilder<T> {
    this.keep_open()
}

fn updates_of<T: Send + Sync + 'static, P: PartialEq + Send + 'static>(
    this: &Live<T>,
    part: impl Fn(&T) -> P + Send + 'static,
) -> Updates<T> {
    this.updates_of::<P>(part)
}

implements!(for[T: Send + Sync + 'static] Updates<T>: IntoIterator<Item = Current<T>, IntoIter = UpdatesIter<T>>);
implements!(for[T: Send + Sync + 'static] UpdatesIter<T>: Iterator<Item = Current<T>>);
implements!(for[T: Send + Sync] UpdatesIter<T>: Send + Sync);
implements!(for[T: Debug] UpdatesIter<T>: Debug);
implements!(for[T] UpdatesIter<T>: Unpin);

variants!(Origin { Override });
