//! The problems that the layers above an engine have posted, and the [`ProblemSlot`] through which they do so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{HealthProblem, ProblemKind};

/// The posted problems of one store. Each slot has at most one.
#[derive(Default)]
pub(crate) struct PostedProblems {
    by_slot: Mutex<BTreeMap<u64, HealthProblem>>,
    slots_created: AtomicU64,
}

impl PostedProblems {
    /// Returns an empty slot for a problem of this `kind`.
    pub(crate) fn slot(self: &Arc<Self>, kind: ProblemKind) -> ProblemSlot {
        ProblemSlot { posted: Arc::clone(self), number: self.next_number(), kind }
    }

    /// Posts a problem that lasts as long as the store.
    pub(crate) fn post_permanently(&self, kind: ProblemKind, text: String) {
        self.post(self.next_number(), HealthProblem::new(kind, text));
    }

    pub(crate) fn list(&self) -> Vec<HealthProblem> {
        self.by_slot.lock().values().cloned().collect()
    }

    fn next_number(&self) -> u64 {
        self.slots_created.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns true if the problem has begun, and false if it has only changed its text.
    fn post(&self, number: u64, problem: HealthProblem) -> bool {
        let has_begun = self.by_slot.lock().insert(number, problem.clone()).is_none();
        // The list is unlocked by now, because a subscriber may ask for the store's status.
        #[cfg(feature = "tracing")]
        if has_begun {
            super::trace::beginning(&problem);
        }
        has_begun
    }
}

/// The place of one problem in a store's list. Dropping the slot ends its problem.
pub(crate) struct ProblemSlot {
    posted: Arc<PostedProblems>,
    number: u64,
    kind: ProblemKind,
}

impl ProblemSlot {
    /// Begins the problem and returns true, or replaces its text if it has begun already.
    pub(crate) fn post(&self, text: String) -> bool {
        self.posted.post(self.number, HealthProblem::new(self.kind, text))
    }

    /// Ends the problem, if there is one.
    pub(crate) fn end(&self) {
        let _ended = self.posted.by_slot.lock().remove(&self.number);
        #[cfg(feature = "tracing")]
        if let Some(problem) = _ended {
            super::trace::end(&problem);
        }
    }
}

impl Drop for ProblemSlot {
    fn drop(&mut self) {
        self.end();
    }
}
