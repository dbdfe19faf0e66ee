//! A value of the settings, with and without its type.
//!
//! Generic code is monomorphized for each type, in the build of the user's application. So only serde's part
//! and the public handles know the type of the settings. All other code passes an [`AnyValue`].

use std::any::Any;
use std::sync::Arc;

use arc_swap::ArcSwap;
use foldhash::HashSet;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::settings::layers::merge::MergedLayers;
use crate::settings::layers::settings_type::{AnyValue, SAME_TYPE};

/// Identifies a version of the settings by the store index and the number of reloads of the settings file at
/// which it was read. Versions are ordered by `index` first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueVersion {
    /// The index of the store when the value was read.
    pub(crate) index: Index,
    /// How many times the settings file had been reloaded when this value of the settings was read.
    pub(crate) file_changes: u64,
}

/// A value of the settings that has passed all checks.
pub(crate) struct CheckedValue {
    pub(crate) value: AnyValue,
    pub(crate) info: ValueInfo,
}

/// What was learned while a value of the settings was read.
pub(crate) struct ValueInfo {
    pub(crate) version: ValueVersion,
    /// The directory in the store that the value was read from.
    pub(crate) node: Node,
    /// `node`, merged with all other layers.
    pub(crate) merged: MergedLayers,
    /// The keys in the store, the file and the environment that the type does not use.
    pub(crate) unknown: Vec<Key>,
    /// The keys that are known not to be secret. Only their values may be copied into the settings record
    /// that this member publishes in the store.
    pub(crate) plain: HashSet<Key>,
    /// The keys that the type has read as secrets.
    pub(crate) secrets: HashSet<Key>,
}

/// Holds the value that the application currently sees. It is always a [`TypedSlot`].
pub(crate) trait ValueSlot: Any + Send + Sync {
    fn info(&self) -> Arc<ValueInfo>;

    fn replace(&self, checked: CheckedValue);
}

/// Keeps the value with its type, so that [`Live::load`](crate::settings::Live::load) needs no downcast.
pub(crate) type TypedSlot<T> = ArcSwap<TypedValue<T>>;

/// A [`CheckedValue`] with its type.
pub(crate) struct TypedValue<T> {
    pub(crate) value: T,
    pub(crate) info: Arc<ValueInfo>,
}

impl<T: 'static> TypedValue<T> {
    fn new(checked: CheckedValue) -> Self {
        Self { value: *checked.value.downcast().expect(SAME_TYPE), info: Arc::new(checked.info) }
    }
}

/// Creates the slot for settings of the type `T`.
pub(crate) fn new_slot<T: Send + Sync + 'static>(first: CheckedValue) -> Arc<dyn ValueSlot> {
    Arc::new(TypedSlot::<T>::from_pointee(TypedValue::new(first)))
}

impl<T: Send + Sync + 'static> ValueSlot for TypedSlot<T> {
    fn info(&self) -> Arc<ValueInfo> {
        Arc::clone(&self.load().info)
    }

    fn replace(&self, checked: CheckedValue) {
        self.store(Arc::new(TypedValue::new(checked)));
    }
}
