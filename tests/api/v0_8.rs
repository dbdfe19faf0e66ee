//! API compatibility test for version 0.8. It uses every public item that 0.8 (commit 9963a63a) added to 0.7, so it
//! stops compiling if the library loses one of them. `v0_2.rs` to `v0_7.rs` cover the older items.
//!
//! Each function repeats the signature of its namesake in 0.8, and calls it. It therefore stands for all arguments
//! that an application can pass. Nothing here runs.
//!
//! If this file does not compile, fix the library: add the new name or path beside the old one.

#![allow(dead_code, reason = "the code is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::fmt::{Debug, Display};
use std::task::{Context, Poll};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, TryRecvError};
use serde::de::DeserializeOwned;
use spinney::settings::SettingsBuilder;
use spinney::{Entries, EntriesIter, Entry, Error, Index, Key, Node, Store};

fn keep_types<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> SettingsBuilder<T> {
    this.keep_types()
}

fn match_variables<T: Send + Sync + 'static>(this: SettingsBuilder<T>) -> SettingsBuilder<T> {
    this.match_variables()
}

fn watch_entries<T: DeserializeOwned>(this: &Store, dir: impl AsRef<str>) -> Result<Entries<T>, Error> {
    this.watch_entries::<T>(dir)
}

fn watch_entries_with<T, E: Display>(
    this: &Store,
    dir: impl AsRef<str>,
    read: impl Fn(&Node) -> Result<T, E> + Send + Sync + 'static,
) -> Result<Entries<T>, Error> {
    this.watch_entries_with::<T, E>(dir, read)
}

fn watch_entry<T: DeserializeOwned>(this: &Store, key: impl AsRef<str>) -> Result<Entries<T>, Error> {
    this.watch_entry::<T>(key)
}

fn watch_entry_with<T, E: Display>(
    this: &Store,
    key: impl AsRef<str>,
    read: impl Fn(&Node) -> Result<T, E> + Send + Sync + 'static,
) -> Result<Entries<T>, Error> {
    this.watch_entry_with::<T, E>(key, read)
}

fn index<T>(this: &Entries<T>) -> Index {
    this.index()
}

fn recv<T>(this: &mut Entries<T>) -> Option<Vec<Entry<T>>> {
    this.recv()
}

fn recv_timeout<T>(this: &mut Entries<T>, timeout: Duration) -> Result<Vec<Entry<T>>, RecvTimeoutError> {
    this.recv_timeout(timeout)
}

fn try_recv<T>(this: &mut Entries<T>) -> Result<Vec<Entry<T>>, TryRecvError> {
    this.try_recv()
}

fn recv_async<T>(this: &mut Entries<T>) -> impl Future<Output = Option<Vec<Entry<T>>>> + Send {
    this.recv_async()
}

fn poll_recv<T>(this: &mut Entries<T>, context: &mut Context<'_>) -> Poll<Option<Vec<Entry<T>>>> {
    this.poll_recv(context)
}

fn entry_fields<T>(this: Entry<T>) -> (Key, String, Result<Option<T>, Error>) {
    (this.key, this.name, this.value)
}

implements!(for[T] Entries<T>: Debug + Send + Sync + Unpin);
implements!(for[T] Entries<T>: IntoIterator<Item = Vec<Entry<T>>, IntoIter = EntriesIter<T>>);
#[cfg(feature = "stream")]
implements!(for[T] Entries<T>: futures_core::Stream<Item = Vec<Entry<T>>>);

implements!(for[T] EntriesIter<T>: Debug + Send + Sync + Unpin);
implements!(for[T] EntriesIter<T>: Iterator<Item = Vec<Entry<T>>>);

implements!(for[T: Debug] Entry<T>: Debug);
implements!(for[T: Send] Entry<T>: Send);
implements!(for[T: Sync] Entry<T>: Sync);
implements!(for[T: Unpin] Entry<T>: Unpin);
