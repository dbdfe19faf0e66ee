//! The problems of the layers above an engine. A layer posts a problem through a [`ProblemSlot`], or register
//! a function that finds it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::{HealthProblem, ProblemKind};

type FindProblem = Arc<dyn Fn() -> Option<HealthProblem> + Send + Sync>;

/// The posted problems of one store. Each slot has at most one.
#[derive(Default)]
pub(crate) struct PostedProblems {
    by_slot: Mutex<BTreeMap<u64, HealthProblem>>,
    finders: Mutex<BTreeMap<u64, FindProblem>>,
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

    /// Calls `find` whenever the problems are listed, until the returned `ProblemFinder` is dropped. This is
    /// for a problem whose beginning nobody notices, such as a certificate that expires.
    #[cfg(feature = "http")]
    pub(crate) fn finder(self: &Arc<Self>, find: FindProblem) -> ProblemFinder {
        let number = self.next_number();
        self.finders.lock().insert(number, find);
        ProblemFinder { posted: Arc::clone(self), number }
    }

    pub(crate) fn add_to(&self, problems: &mut Vec<HealthProblem>) {
        problems.extend(self.by_slot.lock().values().cloned());

        // A finder may read files, so it runs without the lock.
        let finders: Vec<_> = self.finders.lock().values().cloned().collect();
        for problem in finders.iter().filter_map(|find| find()) {
            // Several servers or listeners may find the same problem.
            if !problems.iter().any(|known| known.text == problem.text) {
                problems.push(problem);
            }
        }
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

/// Keeps a function registered with [`PostedProblems::finder`].
#[cfg(feature = "http")]
pub(crate) struct ProblemFinder {
    posted: Arc<PostedProblems>,
    number: u64,
}

#[cfg(feature = "http")]
impl Drop for ProblemFinder {
    fn drop(&mut self) {
        // The function may own a store, so it is dropped after the lock is released.
        let _find = self.posted.finders.lock().remove(&self.number);
    }
}

/// A handle through which one problem is posted to a store's list. Dropping the slot ends its problem.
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
