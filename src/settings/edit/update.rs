//! [`Live::update`]: edits settings as a Rust value, and writes only what has changed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;

use super::round_trip::Edit;
use super::write::{Changes, Depends};
use crate::base::model::ids::Index;
use crate::engine::{Deadline, Refusal};
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::convert::content::Content;
use crate::settings::convert::ser;
use crate::settings::guard::Guard;
use crate::settings::live::handle::{Live, Shared};
use crate::store::{Store, Transaction, View, Waiter};

/// Maximum number of tries without an effect on other writers. If they were faster each time, those of this member
/// have to wait for the update.
const FREE_TRIES_MAX: usize = 10;

impl<T: Send + Sync + 'static> Live<T> {
    /// Edits the value, and writes the keys that `edit` has changed in one transaction. So defaults, and the
    /// values of environment variables and the file, stay out of the store, and keys that the type does not know
    /// stay in it. Returns the index of the store with the change; the edited value is active here by then.
    ///
    /// `edit` gets the value of a linearizable read. If another writer changes the directory at the same time,
    /// `edit` runs again on the new value. While members run version 0.1, this holds only for the keys that
    /// `edit` changes. A panic in `edit` reaches the caller, and nothing is written.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] with a key if the type would read another value there than the edited one: because of an
    ///   environment variable, the file, a default, or another variant of an untagged enum. Also if the result does
    ///   not pass the check, or if it would copy a [`Secret`](crate::Secret) of the file to the store. Nothing is
    ///   written then.
    /// - Those of [`Store::latest`].
    /// - [`Error::Busy`] if writers at other members of the cluster were faster a thousand times.
    /// - Those of [`Transaction::commit`](crate::Transaction::commit).
    ///
    /// ```
    /// use std::collections::BTreeMap;
    ///
    /// let store = spinney::Store::in_memory();
    /// let limits = store.settings::<BTreeMap<String, u32>>("/limits").start().wait()?;
    /// limits.update(|limits| { limits.insert("free".to_owned(), 100); }).wait()?;
    /// assert_eq!(store.get("/limits/free")?.text(), Some("100"));
    /// assert_eq!(limits.load()["free"], 100);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn update(&self, edit: impl Fn(&mut T) + Send + 'static) -> Waiter<Index>
    where
        T: Serialize + Clone,
    {
        let shared = Arc::clone(&self.0);
        Waiter::new(async move {
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let deadline = store.engine().deadline();
            // The edit must see all writes that were done before the call. Otherwise, it could find nothing to
            // change in an old value.
            store.latest().await?;
            for _ in (0..FREE_TRIES_MAX).take_while(|_| !store.engine().has_passed(deadline)) {
                let view = store.view();
                let Some(transaction) = shared.edited(&store, &view, &edit)? else {
                    return Ok(shared.catch_up(&store, &view));
                };
                match store.engine().submit_until(transaction.into_command()?, deadline).await {
                    Ok(()) => return Ok(shared.apply_newest(&store)),
                    Err(Error::CompareFailed { .. } | Error::NotUpgraded { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            shared.update_in_turn(&store, edit, deadline).await?;
            Ok(shared.apply_newest(&store))
        })
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Runs and writes `edit` on the guard thread, while other writes of this member to the directory wait.
    async fn update_in_turn(
        self: &Arc<Self>,
        store: &Store,
        edit: impl Fn(&mut T) + Send + 'static,
        deadline: Deadline,
    ) -> Result<(), Error>
    where
        T: Serialize + Clone,
    {
        let _turns = Guard::take_turns(store, self.dir.clone())?;
        let panic = Arc::new(Mutex::new(None));
        let (caller, shared) = (Arc::downgrade(&panic), Arc::clone(self));
        let prepare = move || {
            // The caller may not wait any more.
            let Some(panic) = caller.upgrade() else { return Ok(None) };
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let prepare =
                || shared.edited(&store, &store.view(), &edit)?.map(Transaction::into_command).transpose();
            catch_unwind(AssertUnwindSafe(prepare)).unwrap_or_else(|payload| {
                *panic.lock() = Some(payload);
                Ok(None)
            })
        };
        store.engine().submit_prepared::<()>(prepare, deadline).await?;
        let payload = panic.lock().take();
        payload.map_or(Ok(()), |payload| resume_unwind(payload))
    }

    /// Returns the transaction that writes what `edit` changes in `view`. `None` if it changes nothing. If the value in
    /// `view` is bad, `edit` runs on the active one.
    /// Refuses a result that does not pass the check.
    fn edited<'a>(
        &self,
        store: &'a Store,
        view: &View,
        edit: &impl Fn(&mut T),
    ) -> Result<Option<Transaction<'a>>, Error>
    where
        T: Serialize + Clone,
    {
        let (dir, node, reader) = (&self.dir, self.node(view.root()), &self.reader);
        let content = |value: &T| ser::content_with_marked_secrets(value).map_err(|error| error.refusal(dir));
        let stored = reader.snapshot(node.clone(), view.index());
        let is_good = stored.is_ok();
        let mut value = stored.map_or_else(|_| self.current.load().value.clone(), |snapshot| snapshot.value);
        let before = content(&value)?;
        edit(&mut value);
        let after = content(&value)?;
        if is_good && before == after {
            return Ok(None);
        }
        let read = |stored: &Content| {
            let node = stored.to_node(dir);
            let reading = reader.read(&node, &reader.with_file(&node));
            content(&reading.map_err(|Refusal { key, reason }| Error::Refused { key, reason })?.value)
        };
        #[cfg(feature = "settings-file")]
        let file = reader.file.as_ref().map(|file| (file.content(), file.path.display().to_string()));
        #[cfg(not(feature = "settings-file"))]
        let file: Option<(Arc<Content>, String)> = None;
        let file = file.as_ref().map(|(content, path)| (&**content, path.clone()));
        let stored = view.root().descendant(dir).map_or(Content::Missing(0), Content::of);
        let environment = reader.environment.as_ref();
        let environment_defaults = reader.environment_defaults.as_ref();
        let edit = Edit { dir, before, after, stored, file, environment, environment_defaults, read: &read };
        let planned = edit.content()?;
        let checked = reader.snapshot(planned.to_node(dir), view.index());
        checked.map_err(|Problem { key, reason, .. }| Error::Refused { key, reason })?;
        let changes = Changes::new(store, dir, view.root(), &planned)?;
        changes.refuse_if_spared()?;
        Ok((!changes.is_empty()).then(|| changes.add_to(store.txn(), dir, view, Depends::OnChangedKeys)))
    }

    /// Activates the newest values, and returns their index.
    fn apply_newest(self: &Arc<Self>, store: &Store) -> Index {
        let view = store.view();
        self.apply(store, &view);
        view.index()
    }

    /// Activates the values in `view` if the follower has not read them yet, and returns their index.
    pub(crate) fn catch_up(self: &Arc<Self>, store: &Store, view: &View) -> Index {
        if self.node(view.root()) != self.current.load().node {
            self.apply(store, view);
        }
        view.index()
    }
}
