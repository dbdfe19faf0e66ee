//! State that every kind of engine has. The [`Engine`](super::Engine) reads it without asking for the kind.
//!
//! None of it needs a replica or a log: a tree that is kept current in any way can be read, watched and guarded.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::admission::Admission;
use super::clock::Clock;
use super::config::StoreConfig;
use super::result::callbacks::Callbacks;
use crate::base::problem::{Problem, ProblemKind};
use crate::consensus::wal::Identity;
use crate::state::replica::StateMachine;

/// Instant of [`Clock::monotonic`] by which a request has its result. `None` without a cluster, where a write waits
/// for nothing but the disk.
pub(crate) type Deadline = Option<Instant>;

/// Work that the thread of a caller may do when it submits a write. It saves a hand-over to another thread.
#[derive(Clone, Copy)]
pub(super) enum Help {
    None,
    /// It may run the driver of a member.
    Driver,
    /// It may also write and sync by itself, in a store without a cluster.
    #[cfg(feature = "http")]
    QuickWrite,
}

/// Identity, config and state of a store.
pub(super) struct Shared {
    /// A member that was removed gets a new one when it joins anew.
    identity: Mutex<Identity>,
    pub(super) config: StoreConfig,
    pub(super) clock: Clock,
    pub(super) state: Arc<StateMachine>,
    pub(super) admission: Arc<Admission>,
    /// The engine closes them after its last result.
    pub(super) callbacks: Arc<Callbacks>,
}

impl Shared {
    pub(super) fn new(
        identity: Identity,
        config: StoreConfig,
        clock: Clock,
        state: &Arc<StateMachine>,
    ) -> Arc<Self> {
        let admission = Admission::new(state, &config);
        Arc::new(Self {
            identity: Mutex::new(identity),
            config,
            clock,
            state: Arc::clone(state),
            admission,
            callbacks: Arc::default(),
        })
    }

    pub(super) fn identity(&self) -> Identity {
        *self.identity.lock()
    }

    #[cfg(feature = "cluster")]
    pub(super) fn set_identity(&self, identity: Identity) {
        *self.identity.lock() = identity;
    }

    /// Time until `deadline`; zero if it has passed.
    pub(super) fn until(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.clock.monotonic())
    }

    /// Returns a problem if the tree has reached `tree_bytes`.
    pub(super) fn tree_problem(&self) -> Option<Problem> {
        let is_full = self.state.tree_bytes() >= self.config.tree_bytes;
        is_full.then(|| {
            Problem::new(
                ProblemKind::TreeFull,
                "the tree is full (setting `tree_bytes`): only deletes are accepted",
            )
        })
    }
}
