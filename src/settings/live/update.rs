//! [`Live::update`]: edits settings as a Rust value, and writes only what has changed.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use super::handle::Live;
use super::shared::SharedSettings;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_problem::Problem;
use crate::engine::{Clock, Deadline, KeyRefusal, SubmitMode};
use crate::error::Error;
use crate::settings::edit::item_pairs::Pairing;
use crate::settings::edit::plan::SettingsEdit;
use crate::settings::layers::settings_type::{AnyValue, SAME_TYPE};
use crate::store::{Store, Transaction, View, Waiter};
use crate::typed::convert::content::Content;
use crate::typed::convert::ser::{self, WriteError};
use crate::typed::directory;
use crate::typed::write::DirectoryDiff;

/// Maximum number of optimistic attempts at an update. If each attempt conflicts with another write, the
/// update blocks the other writers on this member until it is done.
const OPTIMISTIC_ATTEMPTS_MAX: usize = 10;

/// Slow attempts stop being optimistic after this time, so that most of the request timeout is left.
const OPTIMISTIC_TIME_MAX: Duration = Duration::from_secs(1);

/// The parts of an update that need the type of the settings.
struct Editor {
    /// The application's function, which changes a value.
    edit: Box<dyn Fn(&mut AnyValue) + Send>,
    /// Returns a copy of the active value.
    copy_active: Box<dyn Fn() -> AnyValue + Send>,
    serialize: fn(&AnyValue) -> Result<Content, WriteError>,
    /// Set by [`Live::update_checked`].
    is_equal: Option<IsEqual>,
}

/// Compares two values by the `PartialEq` of the settings type.
type IsEqual = fn(&AnyValue, &AnyValue) -> bool;

impl<T: Send + Sync + 'static> Live<T> {
    /// Calls `edit` on the current value, and writes the keys that `edit` has changed in one transaction.
    /// Defaults and values from environment variables or files therefore stay out of the store, and stored
    /// keys that the type does not know are preserved.
    ///
    /// Returns a store index that includes the change. When the call completes, [`Live::load`] returns the
    /// edited value.
    ///
    /// `edit` receives the value from a linearizable read. If another writer changes the directory
    /// concurrently, `edit` runs again on the new value. A panic in `edit` propagates to the caller, and
    /// nothing is written.
    ///
    /// Keep `edit` quick. After repeated conflicts, it runs on one of the store's threads. Meanwhile, this store's
    /// writes to the directory and to guarded directories get no result, and neither do other contended updates. So
    /// **`edit` must neither make such a call, nor wait for a thread that does.**
    ///
    /// Writes keep their order, so writes to other keys wait behind a submitted write to the directory. After half a
    /// second they are all applied, and `edit` runs again. If writes to the directory keep arriving, the others wait for
    /// up to 2 s, and finally for up to three times the duration of `edit`, if that is longer.
    ///
    /// In a cluster, the call needs a leader even if `edit` changes nothing. All its retries share one
    /// [`request_timeout`](crate::Builder::request_timeout), but a running edit is not interrupted.
    ///
    /// A key that is written loses its TTL. serde's defaults are written only into a directory that the edit
    /// creates. If you edit a list that comes from a lower layer, the whole list is copied to the store.
    ///
    /// The items of a list are numbered, so an insertion rewrites all later items. The items of a `HashSet` keep
    /// their numbers, unless the set is inside a list or has a fixed hasher. Each edited field that is stored under a
    /// serde `alias` costs up to three more reads of the whole value.
    ///
    /// # Lists and sets
    ///
    /// Keep records with secrets in a [table](Store::table) or a map, where each record has a name.
    ///
    /// In a list, unknown keys and fields with `skip_serializing` stay with their item. But an update sees the items
    /// only through `Serialize`. It recognizes a modified item by the fields in which all items differ, such as a name,
    /// an `id` or a `tenant_id`, or else by its position. Some edits therefore look alike:
    ///
    /// - A replaced item looks like a renamed one. A new item can inherit such values from an item that the same edit
    ///   removes. A renamed item can lose them if it also moves, as it may in a set. Without a field such as `name`,
    ///   changing any string or id that sets an item apart counts as renaming it.
    /// - Items that change places and exchange a field, such as a rank, look as if they had stayed and exchanged their
    ///   other fields. Such values then stay at their positions. So they do if two items differ in nothing else.
    ///
    /// To avoid this, remove, add, modify and move items in separate updates. [`Live::update_checked`] refuses an edit
    /// that would leave a skipped field with a wrong value.
    ///
    /// If stored items differ only in values that the type writes differently, such as `60s` for `1m`, editing their
    /// list costs one more read of the whole value. Editing a set costs a read for each such item.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if a key would not read back as its edited value, because of an override, an
    ///   environment variable, a file, a default, or another variant of an untagged enum. So an edit cannot
    ///   remove a `Some` or a map entry that a lower layer supplies. The values are compared through
    ///   `Serialize`, so fields with `skip` do not count. Nothing is written after a refusal.
    /// - [`Error::Refused`] also if the result does not pass the check, or if the edit would:
    ///   - store `Some(None)`, or `None` in a list or map;
    ///   - copy a [`Secret`](crate::settings::Secret) from the file or the environment to the store;
    ///   - copy a list and lose a part of the list, such as an unknown key or a field with
    ///     `skip_serializing`;
    ///   - pass such a value on to an item of a set that differs in several fields, including all that identify it;
    ///   - delete the key of a lock, lease or registration.
    /// - [`Error::Busy`] if the update conflicts a thousand times, for example with writers on other members, or
    ///   if `edit` keeps waiting for a write that it delays.
    /// - Any error of [`Store::latest`] or [`Transaction::commit`](crate::Transaction::commit).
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
        self.update_with(edit, None)
    }

    /// Like [`Live::update`], but writes only if the result reads back equal to the edited value by the type's own
    /// `PartialEq`. Use this if the type has fields that it does not serialize.
    ///
    /// Before it refuses an edit, the call tries a second way to recognize the items of lists. So it also accepts some
    /// edits in which `update` loses a value, or which `update` refuses. Unknown keys are not part of the value, so they
    /// are not compared, and can end up at another item.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] with the key of the settings directory if the values differ. Nothing is written. A value
    ///   that does not equal itself, such as one that contains NaN, is always refused.
    /// - Any error of [`Live::update`].
    ///
    /// ```
    /// #[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
    /// struct User {
    ///     name: String,
    ///     #[serde(skip_serializing)]
    ///     password: Option<String>,
    /// }
    ///
    /// let store = spinney::Store::in_memory();
    /// store.txn().set("/users/0/name", "ann").set("/users/0/password", "hunter2").commit()?;
    /// let users = store.settings::<Vec<User>>("/users").start().wait()?;
    /// users.update_checked(|users| users[0].name = "anna".to_owned()).wait()?;
    ///
    /// // With `update`, Bob would get Anna's password.
    /// let replaced = users.update_checked(|users| users[0] = User { name: "bob".to_owned(), password: None });
    /// assert!(matches!(replaced.wait(), Err(spinney::Error::Refused { .. })));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn update_checked(&self, edit: impl Fn(&mut T) + Send + 'static) -> Waiter<Index>
    where
        T: Serialize + Clone + PartialEq,
    {
        let is_equal: IsEqual = |left, right| {
            left.downcast_ref::<T>().expect(SAME_TYPE) == right.downcast_ref::<T>().expect(SAME_TYPE)
        };
        self.update_with(edit, Some(is_equal))
    }

    fn update_with(&self, edit: impl Fn(&mut T) + Send + 'static, is_equal: Option<IsEqual>) -> Waiter<Index>
    where
        T: Serialize + Clone,
    {
        let live = self.clone();
        self.shared.update(Editor {
            edit: Box::new(move |value| edit(value.downcast_mut().expect(SAME_TYPE))),
            copy_active: Box::new(move || Box::new(T::clone(&live.load()))),
            serialize: |value| ser::content_with_marked_secrets(value.downcast_ref::<T>().expect(SAME_TYPE)),
            is_equal,
        })
    }
}

impl SharedSettings {
    fn update(self: &Arc<Self>, editor: Editor) -> Waiter<Index> {
        let shared = Arc::clone(self);
        Waiter::new(async move {
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let deadline = store.engine().deadline();
            // Catch up with all writes that completed before this call. Otherwise, the edit could run on a
            // stale value and wrongly find nothing to change.
            store.latest().await?;

            let began = Clock::instant();
            for _ in 0..OPTIMISTIC_ATTEMPTS_MAX {
                if store.engine().has_passed(deadline) || Clock::since(began) > OPTIMISTIC_TIME_MAX {
                    break;
                }
                let view = store.view();
                let Some(transaction) = shared.edited(&store, &view, &editor)? else {
                    return Ok(shared.catch_up(&store, &view));
                };
                match store
                    .engine()
                    .submit_with(transaction.into_command()?, deadline, SubmitMode::Awaited)
                    .await
                {
                    Ok(()) => return Ok(shared.apply_newest(&store)),
                    Err(Error::CompareFailed { .. }) => {}
                    Err(error) => return Err(error),
                }
            }

            shared.update_exclusively(&store, editor, deadline).await?;
            Ok(shared.apply_newest(&store))
        })
    }

    /// The fallback for an update that keeps conflicting with other writers. Runs the edit and writes the
    /// result on the guard thread, while this process's other writes to the settings directory wait. A
    /// panic in the edit is passed back to the caller.
    async fn update_exclusively(
        self: &Arc<Self>,
        store: &Store,
        editor: Editor,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let panic = Arc::new(Mutex::new(None));
        let caller = Arc::downgrade(&panic);
        let shared = Arc::clone(self);
        let prepare = move || {
            // If the caller has stopped waiting, skip the edit.
            let Some(panic) = caller.upgrade() else { return Ok(None) };
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let prepare =
                || shared.edited(&store, &store.view(), &editor)?.map(Transaction::into_command).transpose();
            catch_unwind(AssertUnwindSafe(prepare)).unwrap_or_else(|payload| {
                *panic.lock() = Some(payload);
                Ok(None)
            })
        };

        store.engine().submit_prepared::<()>(self.dir.clone(), prepare, deadline).await?;
        let payload = panic.lock().take();
        if let Some(payload) = payload {
            resume_unwind(payload);
        }
        Ok(())
    }

    /// Runs the edit on the settings in `view`, and returns the transaction that writes the changes, or
    /// `None` if nothing changes. Fails if the edited value does not pass the application's validation,
    /// cannot be stored so that it reads back the same, would copy a secret from the settings file or the
    /// environment into the store, or would delete the key of a lock or lease.
    ///
    /// If the settings in `view` are invalid, the edit runs on the last good value instead.
    fn edited<'a>(
        &self,
        store: &'a Store,
        view: &View,
        editor: &Editor,
    ) -> Result<Option<Transaction<'a>>, Error> {
        let dir = &self.dir;
        let reader = &self.reader;
        // The first values that are due are written with the edit, or else the edit could not remove one of
        // them.
        let in_store = self.node(view.root());
        let due = reader
            .plan_first_values(&in_store)
            .filter(|plan| !plan.added.is_empty() && plan.rename.is_none());
        let node = due.as_ref().map_or(in_store.clone(), |plan| plan.content.to_node(dir));
        let content = |value: &AnyValue| (editor.serialize)(value).map_err(|error| error.refusal(dir));

        // Serialize the value before and after the edit, to see what has changed.
        let stored = reader.read_and_check(node.clone(), view.index());
        let is_good = stored.is_ok();
        let (mut value, unknown) = match stored {
            Ok(checked) => (checked.value, checked.info.unknown),
            Err(_) => ((editor.copy_active)(), Vec::new()),
        };
        let before = content(&value)?;
        (editor.edit)(&mut value);
        let after = content(&value)?;
        if is_good && before == after {
            // The edit may still have changed a field that is not serialized.
            if let Some(is_equal) = editor.is_equal
                && !reader.merge(&node).read().is_ok_and(|read| is_equal(&read.value, &value))
            {
                return Err(unequal_result(dir));
            }
            return Ok(None);
        }

        // Work out what the store must contain to produce the edited value.
        let last_read = Cell::new(None);
        let read = |stored: &Content| {
            // The earlier value may hold a resource that the next value needs.
            last_read.set(None);
            let deserialized = reader.merge(&stored.to_node(dir)).read();
            let value =
                deserialized.map_err(|KeyRefusal { key, reason }| Error::Refused { key, reason })?.value;
            let serialized = content(&value);
            last_read.set(Some((stored.clone(), value)));
            serialized
        };
        let stored = if directory::is_missing(&node) { Content::Missing(0) } else { Content::of(&node) };
        let merged = &reader.merge(&after.to_node(dir)).without_value();
        let edit = SettingsEdit {
            dir,
            before,
            after,
            stored,
            unknown: &unknown,
            stack: &reader.stack(),
            merged,
            read: &read,
        };

        // Plan the content, and run the application's validation on the result.
        let plan_and_check = |pairing| {
            let planned = edit.content(pairing)?;
            let result =
                if let Some((_, result)) = last_read.take().filter(|(content, _)| *content == planned) {
                    reader.check(&result).map_err(|reason| Error::Refused { key: dir.clone(), reason })?;
                    result
                } else {
                    let checked = reader.read_and_check(planned.to_node(dir), view.index());
                    checked.map_err(|Problem { key, reason, .. }| Error::Refused { key, reason })?.value
                };
            if editor.is_equal.is_some_and(|is_equal| !is_equal(&result, &value)) {
                return Err(unequal_result(dir));
            }
            Ok(planned)
        };
        let mut planned = match plan_and_check(Pairing::ByIdentifiers) {
            // The comparison catches a wrong pair of list items, as far as `PartialEq` can see it. So try a bolder guess.
            Err(Error::Refused { .. }) if editor.is_equal.is_some() => {
                plan_and_check(Pairing::BySharedValues)?
            }
            result => result?,
        };

        if let Some(plan) = &due {
            planned = reader.without_unedited_first_values(plan, planned, &in_store);
        }
        let changes = DirectoryDiff::new(store, dir, view.root(), &planned)?;
        changes.refuse_if_spared()?;
        if changes.is_empty() && due.is_none() {
            return Ok(None);
        }
        let transaction = changes.add_to(store.txn(), dir, view);
        match due {
            Some(plan) => plan.add_record_to(transaction, &in_store).map(Some),
            None => Ok(Some(transaction)),
        }
    }

    /// Reloads the settings from this process's current copy of the store, and returns that copy's index. If
    /// the stored settings are invalid, the last valid value stays in use.
    fn apply_newest(self: &Arc<Self>, store: &Store) -> Index {
        let view = store.view();
        self.apply(store, &view);
        view.index()
    }

    /// Reloads the settings from `view`, unless they are already up to date. Returns the store index of
    /// `view`.
    pub(crate) fn catch_up(self: &Arc<Self>, store: &Store, view: &View) -> Index {
        if self.node(view.root()) != self.current.info().node {
            self.apply(store, view);
        }
        view.index()
    }
}

/// Returns the refusal of [`Live::update_checked`]. `PartialEq` does not tell which key differs.
fn unequal_result(dir: &Key) -> Error {
    let reason = "the settings would not be read back equal to the edited value: to change a field that is not \
                  serialized, set its key; in a list, make only one kind of change per update";
    Error::Refused { key: dir.clone(), reason: reason.to_owned() }
}
