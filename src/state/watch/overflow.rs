//! [`Overflow`]: takes the changes that do not fit into the channel of a watch.
//!
//! One large transaction fills the channel and the history before any subscriber can run. That would cost a mirror a
//! new copy of everything. The subscriber has to sort the changes of both sources by their index.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::base::model::event::Change;

/// Beyond this size, a watch falls behind as usual. The changes are shared, so more watches add only pointers.
const BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub(crate) struct Overflow(Mutex<(Vec<Arc<Change>>, usize)>);

impl Overflow {
    /// Returns false if there is no space for `change`.
    pub(super) fn push(&self, change: &Arc<Change>) -> bool {
        let (changes, bytes) = &mut *self.0.lock();
        let fits = *bytes + change.bytes() <= BYTES_MAX;
        if fits {
            *bytes += change.bytes();
            changes.push(Arc::clone(change));
        }
        fits
    }

    #[cfg(feature = "http")]
    pub(crate) fn take(&self) -> Vec<Arc<Change>> {
        std::mem::take(&mut *self.0.lock()).0
    }
}
