//! [`Live`] and [`Current`], through which an application reads its settings.

use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::shared::SharedSettings;
use super::value::{ONE_TYPE, TypedSlot, TypedValue};
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::settings::{Origin, Problem};
use crate::store::Store;

/// A handle to settings that are reloaded whenever their directory changes. Created with
/// [`Store::settings`](crate::Store::settings). Clones share the value.
///
/// After each change, the whole directory is deserialized and validated, and the result atomically replaces
/// the active value. After a bad edit, the old value stays active, even if the application restarts.
///
/// The settings follow the store while it is open. They keep the store open only with
/// [`keep_open`](crate::SettingsBuilder::keep_open).
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/workers", 4)?;
/// let workers = store.settings::<u32>("/workers").start().wait()?;
/// let mut updates = workers.updates();
/// assert_eq!(*updates.recv().unwrap(), 4); // The current value comes first.
///
/// store.set("/workers", 8)?;
/// assert_eq!(*updates.recv().unwrap(), 8);
/// store.set("/workers", "many")?;
/// workers.problems().recv(); // Waits until the edit is refused.
/// assert_eq!(*workers.load(), 8);
/// assert_eq!(workers.problem().unwrap().key, "/workers");
/// # Ok::<(), spinney::Error>(())
/// ```
pub struct Live<T> {
    /// The same slot as `shared.current`, with its type. It comes first, so that `shared` is its last owner.
    slot: Arc<TypedSlot<T>>,
    pub(crate) shared: Arc<SharedSettings>,
    /// Set by `keep_open`. It is not in `shared`, whose last owner can be a background thread. It comes last,
    /// so that `shared` can mark its settings record as ended before the store closes.
    store: Option<Store>,
}

/// The value of settings at one moment, from [`Live::load`]. It dereferences to the type of the settings,
/// holds no lock, and can be kept across an `.await`.
pub struct Current<T>(pub(super) arc_swap::Guard<Arc<TypedValue<T>>>);

impl<T: Send + Sync + 'static> Live<T> {
    pub(super) fn new(shared: Arc<SharedSettings>, store: Option<Store>) -> Self {
        let slot: Arc<dyn Any + Send + Sync> = shared.current.clone();
        Self { slot: slot.downcast().expect(ONE_TYPE), shared, store }
    }

    /// Returns the active value. This call is lock-free, and costs a few nanoseconds.
    ///
    /// An edit becomes active a moment after it is stored, so a watch of the store usually fires before `load`
    /// returns the new value. Use [`Live::updates_of`] to react to an edit, and [`Live::update`] or
    /// [`Live::applied`] to read your own write.
    #[must_use]
    pub fn load(&self) -> Current<T> {
        Current(self.slot.load())
    }

    /// Returns why the newest edit was refused, or `None` if the edit is active. To be notified when the
    /// result changes, use [`Live::problems`].
    ///
    /// A closed store is also reported as a problem, because the settings then follow neither the store nor
    /// their files.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        self.shared.problem().or_else(|| self.shared.closed_store())
    }

    /// Returns the layer that supplies the value at a path such as `limits/rate`.
    ///
    /// ```
    /// # use spinney::settings::Origin;
    /// let store = spinney::Store::in_memory();
    /// let index = store.set("/app/rate", 7)?.index();
    /// let app = store.settings::<std::collections::BTreeMap<String, u32>>("/app").start().wait()?;
    /// assert_eq!(app.origin("rate"), Origin::Store(index));
    /// assert_eq!(app.origin("limit"), Origin::Default);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn origin(&self, path: &str) -> Origin {
        let Ok(key) = self.shared.dir.join(path) else { return Origin::Default };
        let info = self.shared.current.info();
        match info.merged.origin(&key) {
            Origin::Store(_) => {
                match info.node.descendant(key::below(&key, &self.shared.dir).unwrap_or_default()) {
                    Some(stored) => Origin::Store(stored.modified()),
                    None => Origin::FirstValue,
                }
            }
            origin => origin,
        }
    }

    /// Returns the keys in all layers that the type does not use, such as misspelt keys. [`Live::origin`]
    /// tells you where each key is set.
    ///
    /// Unknown keys are not an error, because during a rolling deploy old replicas see keys meant for the new
    /// version. With the feature `tracing`, unknown keys are logged as warnings.
    ///
    /// serde does not reveal which keys it ignores under `flatten`, `tag` and `untagged`. A variable with a
    /// misspelt prefix is not listed either.
    #[must_use]
    pub fn unknown(&self) -> Vec<Key> {
        self.shared.current.info().unknown.clone()
    }
}

impl<T> Current<T> {
    /// Returns the store index at which the value was read. The value includes all changes up to this index.
    #[must_use]
    pub fn index(&self) -> Index {
        self.0.info.version.index
    }
}

impl<T> Deref for Current<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), slot: Arc::clone(&self.slot), store: self.store.clone() }
    }
}

impl<T: fmt::Debug> fmt::Debug for Current<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<T> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}

// Assert at compile time that the public types can be used across threads.
const _: () = {
    const fn shared<T: Send + Sync + 'static>() {}
    const fn send<T: Send>() {}
    shared::<Live<String>>();
    send::<Current<String>>();
};
