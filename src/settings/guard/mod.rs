//! Guards, which reject a bad edit before it is stored.
//!
//! A [`Guard`] registers a check with the store's engine. For each write that this process makes to the
//! guarded directory, the check sees the content before and after the write, and can refuse it. Writes made
//! through other processes are not checked.
//!
//! [`Store::guard`] takes its check from the application. Typed settings use [`check_edit`].

mod lists;
pub(super) mod rules;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;

use super::live::directory;
use super::live::reader::SettingsReader;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::{GuardedDirectory, Refusal};
use crate::error::Error;
use crate::store::{Store, Waiter, WeakStore, parse};

/// Validates the writes to a directory until it is dropped. Created by [`Store::guard`].
#[must_use = "dropping it ends the guard"]
pub struct Guard {
    store: WeakStore,
    directory: Arc<GuardedDirectory>,
}

impl Guard {
    /// Starts rejecting writes through this store that would make the typed settings in `dir` invalid. The
    /// caller keeps `active` set to the directory content that the application currently runs with, because a
    /// return to that content is always allowed.
    pub(super) fn for_settings(
        store: &Store,
        dir: &Key,
        reader: Arc<SettingsReader>,
        active: Arc<Mutex<Node>>,
    ) -> Result<Self, Error> {
        let missing = directory::empty(dir);
        let check = move |before: Option<&Node>, after: Option<&Node>| {
            let active = active.lock().clone();
            catch_panic(missing.key(), || {
                let before = before.unwrap_or(&missing);
                let after = after.unwrap_or(&missing);
                match (reader.with_first_values(before), reader.with_first_values(after)) {
                    (Ok(before), Ok(after)) => rules::check_edit(&reader, &before, &after, &active),
                    (Ok(_), Err(rename)) => Err(rename),
                    (Err(_), completed) => {
                        rules::check_edit(&reader, before, completed.as_ref().unwrap_or(after), &active)
                    }
                }
            })
        };
        Self::add(store, GuardedDirectory { dir: dir.clone(), check: Some(Box::new(check)) })
    }

    /// Makes this process's writes to `dir` run one at a time until the returned guard is dropped, so that
    /// they cannot conflict with each other. Unlike other guards, it validates nothing.
    pub(super) fn serialize_writes(store: &Store, dir: Key) -> Result<Self, Error> {
        Self::add(store, GuardedDirectory { dir, check: None })
    }

    fn add(store: &Store, directory: GuardedDirectory) -> Result<Self, Error> {
        store.check_countable(&directory.dir)?;
        let directory = Arc::new(directory);
        store.engine().add_guard(&directory)?;
        Ok(Self { store: store.downgrade(), directory })
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(store) = self.store.upgrade_in_background() {
            store.engine().remove_guard(&self.directory);
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("dir", &self.directory.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Validates each write to the directory `dir` that is made through this member. `check` receives the
    /// directory as it would be after the write, or `None` if it would not exist. This covers all calls,
    /// transactions and HTTP requests. A rejected write fails with [`Error::Refused`], or with status 400
    /// over HTTP. For a directory of typed settings, use
    /// [`SettingsBuilder::guard`](crate::settings::SettingsBuilder::guard) instead.
    ///
    /// - The result of `check` must depend only on the directory. `check` runs on the writer's thread or on
    ///   one of the store's threads, and must not write to the directory. A panic counts as a refusal.
    /// - Concurrent edits cannot combine into content that `check` rejects. This guarantee holds only once
    ///   this member has reached every peer since it started.
    /// - Members without the guard accept all edits.
    /// - If the directory already fails `check`, the guard accepts edits, so that it can be repaired step by
    ///   step.
    /// - Writes with a TTL are refused in the directory, because no guard can refuse an expiry.
    /// - Guarded writes are ordered among themselves, but not relative to other submitted writes.
    ///
    /// ```
    /// use spinney::{Error, Node};
    ///
    /// let store = spinney::Store::in_memory();
    /// let check = |dir: Option<&Node>| {
    ///     let shares = dir.into_iter().flat_map(Node::children).filter_map(|node| node.parse::<u32>());
    ///     if shares.sum::<u32>() <= 100 { Ok(()) } else { Err("more than 100 percent".to_owned()) }
    /// };
    /// let guard = store.guard("/shares", check).wait()?;
    /// store.set("/shares/a", 70)?;
    /// let refused = store.set("/shares/b", 40).unwrap_err();
    /// assert_eq!(refused.to_string(), "refused: /shares: more than 100 percent");
    /// drop(guard);
    /// store.set("/shares/b", 40)?;
    /// # Ok::<(), Error>(())
    /// ```
    pub fn guard(
        &self,
        dir: impl AsRef<str>,
        check: impl Fn(Option<&Node>) -> Result<(), String> + Send + Sync + 'static,
    ) -> Waiter<Guard> {
        let store = self.clone();
        let text = dir.as_ref().to_owned();
        Waiter::new(async move {
            let dir = parse(&text)?;
            let key = dir.clone();
            let check_content = move |content: Option<&Node>| {
                catch_panic(&key, || check(content).map_err(|reason| Refusal { key: key.clone(), reason }))
            };
            let check_edit = move |before: Option<&Node>, after: Option<&Node>| match check_content(after) {
                // The directory fails the check after this edit, but it also did before. Accept the edit, so
                // that the directory can be repaired step by step.
                Err(_) if check_content(before).is_err() => Ok(()),
                result => result,
            };
            Guard::add(&store, GuardedDirectory { dir, check: Some(Box::new(check_edit)) })
        })
    }
}

/// Runs `check`, which calls the application's own code, and turns a panic into a refusal of the write to
/// `dir`.
fn catch_panic(dir: &Key, check: impl FnOnce() -> Result<(), Refusal>) -> Result<(), Refusal> {
    catch_unwind(AssertUnwindSafe(check))
        .unwrap_or_else(|_| Err(Refusal { key: dir.clone(), reason: "the check panicked".to_owned() }))
}
