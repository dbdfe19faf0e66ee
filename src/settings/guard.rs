//! [`Guard`]: refuses bad edits where they are made.

use std::fmt;
use std::sync::Arc;

use super::reader::Reader;
use super::{Problem, directory};
use crate::engine::{GuardedDirectory, Refusal};
use crate::error::Error;
use crate::model::ids::Index;
use crate::model::key::Key;
use crate::node::Node;
use crate::store::{Store, Waiter, WeakStore, parse};

/// Guard of a directory, from [`Store::guard`]. It works until it is dropped.
#[must_use = "dropping it ends the guard"]
pub struct Guard {
    store: WeakStore,
    directory: Arc<GuardedDirectory>,
}

impl Guard {
    /// Starts a guard. `check` returns the key that does not fit.
    pub(super) fn start(
        store: &Store,
        dir: Key,
        check: impl Fn(Option<&Node>) -> Result<(), Refusal> + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        Self::add(store, GuardedDirectory { dir, check: Some(Box::new(check)) })
    }

    /// Lets the writes of this member to `dir` run one after the other, without a check.
    pub(super) fn take_turns(store: &Store, dir: Key) -> Result<Self, Error> {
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
    /// Refuses writes through this member if `check` rejects the directory `dir` that would result. `None`
    /// stands for a missing directory. This holds for all calls, transactions and HTTP requests; the error is
    /// [`Error::Refused`], or status 400 over HTTP.
    ///
    /// - The result of `check` must depend on the directory only. It runs on the writer's thread or on one of the
    ///   store, and must not write to the directory. A panic counts as a refusal.
    /// - Two edits at the same time cannot store a combination that `check` rejects. While members run
    ///   version 0.1, or were not reached yet, they can.
    /// - Members without the guard accept all edits.
    /// - If the directory is bad already, the guard accepts edits, so that it can be repaired step by step.
    /// - Writes with a TTL are refused in the directory, because no guard can refuse an expiry.
    /// - Guarded writes keep their order among each other, but not relative to other submitted writes.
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
        let (store, text) = (self.clone(), dir.as_ref().to_owned());
        Waiter::new(async move {
            let dir = parse(&text)?;
            let key = dir.clone();
            let check =
                move |node: Option<&Node>| check(node).map_err(|reason| Refusal { key: key.clone(), reason });
            Guard::start(&store, dir, check)
        })
    }
}

impl<T: Send + Sync + 'static> Reader<T> {
    /// Starts a guard that refuses what cannot be read, or does not pass the checks.
    pub(super) fn guard(self: &Arc<Self>, store: &Store, dir: &Key) -> Result<Guard, Error> {
        let (reader, key) = (Arc::clone(self), dir.clone());
        Guard::start(store, dir.clone(), move |node| {
            let node = node.cloned().unwrap_or_else(|| directory::empty(&key));
            let refusal = |problem: Problem| Refusal { key: problem.key, reason: problem.reason };
            reader.snapshot(node, Index::default()).map(drop).map_err(refusal)
        })
    }
}
