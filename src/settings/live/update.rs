//! [`Live::update`]: edits settings as a Rust value, and writes only what has changed.

use std::cell::Cell;
use std::sync::Arc;

use serde::Serialize;

use super::handle::{Live, OpenSettings};
use super::shared::SharedSettings;
use super::warnings::without_secret_names;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::KeyRefusal;
use crate::error::Error;
use crate::settings::edit::plan::SettingsEdit;
use crate::settings::layers::binding::{self, Bindings};
use crate::settings::layers::settings_type::{AnyValue, SAME_TYPE};
use crate::settings::reader::bad_keys::BadKeys;
use crate::store::attempt::{Attempt, Run};
use crate::store::{Store, Transaction, View, Waiter};
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::de::Deserialized;
use crate::typed::convert::ser::{self, WriteError};
use crate::typed::directory;
use crate::typed::write::DirectoryDiff;

/// The parts of an update that need the type of the settings.
struct Editor {
    /// The application's function, which changes a value.
    edit: Box<dyn Fn(&mut AnyValue) + Send>,
    serialize: fn(&AnyValue) -> Result<Content, WriteError>,
    /// Compares two values by the `PartialEq` of the settings type.
    is_equal: fn(&AnyValue, &AnyValue) -> bool,
}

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
    /// Concurrent updates take turns and share their fsyncs, as [transactions](Store::transact) do. Keep `edit` quick: beside a
    /// writer of the directory that never pauses, it succeeds if it takes up to a millisecond and that writer uses the same store.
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
    /// # Lists, sets and maps
    ///
    /// Unknown keys, TTLs and fields with `skip_serializing` stay with their item. An update sees the items only through
    /// `Serialize`, where a replaced item looks like a renamed one, and exchanged fields look like exchanged items. If
    /// that leaves the owner of such a value unclear, the update is refused. Make one change in each update then.
    ///
    /// An item with an unknown key or a TTL can change in any one field, except in the field that names it: its `name`
    /// or `id`, or else an address such as `url` or `host`. In a map or a struct, these keys stay under the entry's name,
    /// so the entry can neither get the value of another entry nor pass its value on. A new variant of a tagged enum
    /// drops the unknown keys of the old variant.
    ///
    /// If stored items differ only in values that the type writes differently, such as `60s` for `1m`, editing their
    /// list costs one more read of the whole value. Editing a set costs a read for each such item.
    ///
    /// # Errors
    ///
    /// - [`Error::Refused`] if a key would not read back as its edited value, because of an override, an
    ///   environment variable, a file, a default, or another variant of an untagged enum. So an edit cannot
    ///   remove a `Some` or a map entry that a lower layer supplies. The values are compared by `PartialEq`, so NaN and a
    ///   change of a skipped field are refused, too. Nothing is written after a refusal.
    /// - [`Error::Refused`] also if the result does not pass the check, or if the edit would:
    ///   - store `Some(None)`, or `None` in a list or map;
    ///   - copy a [`Secret`](crate::settings::Secret) from the file or the environment to the store;
    ///   - copy a list and lose a part of the list, such as an unknown key or a field with
    ///     `skip_serializing`;
    ///   - separate an item or an entry of a map from its TTL or an unknown key;
    ///   - delete the key of a lock, lease or registration.
    /// - [`Error::Contended`] if the update conflicts a thousand times, or if `edit` is too slow to win against another writer.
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
        T: Serialize + PartialEq,
    {
        self.open.clone().update(Editor {
            edit: Box::new(move |value| edit(value.downcast_mut().expect(SAME_TYPE))),
            serialize: |value| ser::content_with_marked_secrets(value.downcast_ref::<T>().expect(SAME_TYPE)),
            is_equal: |left, right| {
                left.downcast_ref::<T>().expect(SAME_TYPE) == right.downcast_ref::<T>().expect(SAME_TYPE)
            },
        })
    }
}

impl OpenSettings {
    fn update(self, editor: Editor) -> Waiter<Index> {
        Waiter::new(async move {
            let (shared, store) = self.parts();
            let mut next = Some(Attempt::first(store.clone(), Some(shared.dir.clone())).await?);
            while let Some(mut attempt) = next {
                let run = attempt.run(|store, view| {
                    let command =
                        shared.edited(store, &view, &editor)?.map(Transaction::into_command).transpose()?;
                    // A write would have to copy the nodes that a view still shares.
                    Ok::<_, Error>((command.is_none().then_some(view), command))
                });
                next = match run {
                    Run::Write(command, _) => attempt.commit(command).await?,
                    Run::Done(view) => {
                        drop(attempt);
                        return Ok(
                            shared.catch_up(store, &view?.expect("an edit without a write returns its view"))
                        );
                    }
                    Run::Unconfirmed => attempt.run_again().await?,
                };
            }
            Ok(shared.apply_newest(store))
        })
    }
}

impl SharedSettings {
    /// Runs the edit on the settings in `view`, and returns the transaction that writes the changes, or
    /// `None` if nothing changes. Fails if the edited value does not pass the application's validation,
    /// cannot be stored so that it reads back the same, would copy a secret from the settings file or the
    /// environment into the store, or would delete the key of a lock or lease.
    ///
    /// The edit sees the last good value of each key that cannot be read in `view`, and has to replace it.
    fn edited<'a>(
        &self,
        store: &'a Store,
        view: &View,
        editor: &Editor,
    ) -> Result<Option<Transaction<'a>>, Error> {
        let dir = &self.dir;
        let reader = &self.reader;
        let node = self.node(view.root());
        let Some((planned, bindings)) = self.planned_content(&node, editor).map_err(|error| match error {
            Error::Refused { key, reason } => {
                Error::Refused { key: without_secret_names(reader, &self.current.info(), key), reason }
            }
            error => error,
        })?
        else {
            return Ok(None);
        };

        let changes = DirectoryDiff::new(store, dir, view.root(), &planned)?;
        changes.refuse_if_spared()?;
        if changes.is_empty() {
            return Ok(None);
        }
        let mut transaction = changes.add_to(store.txn(), dir, view);
        for (path, binding) in bindings.changes(&node) {
            if planned.at(path).is_some_and(|content| content.children().is_some()) {
                transaction = binding::write(transaction, &content::below(dir, path)?, binding);
            }
        }
        Ok(Some(transaction))
    }

    /// Runs the edit on the directory `node`. Returns the content and the bindings that give the edited value, or `None` if
    /// the edit changes nothing.
    fn planned_content(
        &self,
        node: &Node,
        editor: &Editor,
    ) -> Result<Option<(Content, Arc<Bindings>)>, Error> {
        let dir = &self.dir;
        let refused = |KeyRefusal { key, reason }| Error::Refused { key, reason };
        let content = |value: &AnyValue| (editor.serialize)(value).map_err(|error| error.refusal(dir));

        // Serialize the value before and after the edit, to see what has changed.
        let mut current = self.reader.merge(node);
        let first_read = current.read();
        let is_readable = first_read.is_ok();
        let Deserialized { mut value, unknown, .. } = match first_read {
            Ok(read) => read,
            Err(refusal) => {
                let repaired = BadKeys::find(&self.reader, node, &self.current.info().node).repaired;
                current = self.reader.merge(&repaired.ok_or_else(|| refused(refusal))?);
                current.read().map_err(refused)?
            }
        };
        let before = content(&value)?;
        (editor.edit)(&mut value);
        let after = content(&value)?;
        self.reader.check(&value).map_err(|reason| Error::Refused { key: dir.clone(), reason })?;

        if is_readable && before == after {
            // The edit may still have changed a field that is not serialized.
            let is_unchanged = (editor.is_equal)(&current.read().map_err(refused)?.value, &value);
            return if is_unchanged { Ok(None) } else { Err(unequal_result(dir)) };
        }

        let stored =
            Arc::new(if directory::is_missing(node) { Content::Missing(0) } else { Content::of(node) });
        let reader = self.reader.for_update(&current, Arc::clone(&stored));
        let read_value = |stored: &Content| {
            let merged = reader.merge(&stored.to_node(dir));
            Ok::<_, Error>((merged.read().map_err(refused)?.value, Arc::clone(merged.bindings())))
        };
        let last_read = Cell::new(None);
        let read = |stored: &Content| {
            // The earlier value may hold a resource that the next value needs.
            last_read.set(None);
            let result = read_value(stored)?;
            let serialized = content(&result.0);
            last_read.set(Some((stored.clone(), result)));
            serialized
        };
        let edit = SettingsEdit {
            dir,
            settings_type: reader.settings_type,
            before,
            stored: &stored,
            stored_node: node,
            is_readable,
            bindings: current.bindings(),
            unknown: &unknown,
            stack: &reader.stack(),
            merged: &reader.merge(&after.to_node(dir)).without_value(),
            after,
            read: &read,
        };

        // The edited value is the truth. `Serialize` shows only a part of it, so compare the values themselves.
        edit.first_verified(|planned| {
            let (result, bindings) = match last_read.take() {
                Some((content, result)) if content == planned => result,
                _ => read_value(&planned)?,
            };
            if (editor.is_equal)(&result, &value) {
                Ok(Some((planned, bindings)))
            } else {
                Err(unequal_result(dir))
            }
        })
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

/// Returns the refusal of a result that differs from the edited value. `PartialEq` does not tell which key differs.
fn unequal_result(dir: &Key) -> Error {
    let reason = "the settings would not be read back equal to the edited value: an update cannot change a field that is not \
                  serialized, move an item that has a TTL, or compare NaN; set the keys instead";
    Error::Refused { key: dir.clone(), reason: reason.to_owned() }
}
