//! API compatibility test for version 0.9. It uses every public item that 0.9 (commit 05ca57a1) added to 0.8, in the
//! way that `v0_8.rs` explains.

#![allow(dead_code, reason = "the code is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::ffi::OsString;
use std::fmt::{Debug, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;
use spinney::settings::SettingsBuilder;
use spinney::{Entries, Error, Index, IntoValue, Key, Live, Node, Store, Table, Waiter};

fn variables<T: Send + Sync + 'static>(
    this: SettingsBuilder<T>,
    pairs: impl IntoIterator<Item = (impl Into<OsString>, impl Into<OsString>)>,
) -> SettingsBuilder<T> {
    this.variables(pairs)
}

fn list_separator<T: Send + Sync + 'static>(this: SettingsBuilder<T>, separator: &str) -> SettingsBuilder<T> {
    this.list_separator(separator)
}

#[cfg(feature = "settings-file")]
fn poll_files<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> SettingsBuilder<T> {
    this.poll_files()
}

fn update_checked<T: Serialize + Clone + PartialEq + Send + Sync + 'static>(
    this: &Live<T>,
    edit: impl Fn(&mut T) + Send + 'static,
) -> Waiter<Index> {
    this.update_checked(edit)
}

fn table<T: Serialize + DeserializeOwned>(this: &Store, dir: impl AsRef<str>) -> Result<Table<T>, Error> {
    this.table::<T>(dir)
}

fn table_with<T, V: IntoValue, R: Display, W: Display>(
    this: &Store,
    dir: impl AsRef<str>,
    read: impl Fn(&Node) -> Result<T, R> + Send + Sync + 'static,
    write: impl Fn(&T) -> Result<V, W> + Send + Sync + 'static,
) -> Result<Table<T>, Error> {
    this.table_with(dir, read, write)
}

fn get<T>(this: &Table<T>, name: &str) -> Result<Option<T>, Error> {
    this.get(name)
}

fn iter<T>(
    this: &Table<T>,
) -> Result<impl Iterator<Item = Result<(String, T), Error>> + Send + Sync + Unpin + use<T>, Error> {
    this.iter()
}

fn watch<T>(this: &Table<T>) -> Result<Entries<T>, Error> {
    this.watch()
}

fn key<T>(this: &Table<T>, name: &str) -> Result<Key, Error> {
    this.key(name)
}

fn remove<T>(this: &Table<T>, name: &str) -> Waiter<bool> {
    this.remove(name)
}

fn insert<T: PartialEq>(this: &Table<T>, name: &str, value: &T) -> Waiter<()> {
    this.insert(name, value)
}

fn update<T: PartialEq + 'static, R: Send + 'static>(
    this: &Table<T>,
    name: &str,
    edit: impl FnMut(&mut Option<T>) -> R + Send + 'static,
) -> Waiter<R> {
    this.update(name, edit)
}

implements!(for[T] Table<T>: Clone + Debug + Send + Sync + Unpin);
