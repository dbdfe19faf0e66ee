//! The question that a replica asks when it cannot read the current content of its settings, and the answer.
//!
//! `settings::start` explains the rules. The types are here because mirrors send them to their member, so the order of
//! fields and variants is part of that protocol.

use serde::{Deserialize, Serialize};

use super::ids::Index;
use super::key::Key;
use super::settings_problem::Problem;

/// A replica's question: "I cannot read this directory. Which earlier states may I start with?"
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackQuestion {
    /// Directory of the settings.
    pub directory: Key,
    /// Why the replica cannot use the content that the directory has at `problem.index`.
    pub problem: Problem,
    /// The states of this directory that a mirror has in its cache. A member has none.
    pub cached: Vec<Standing>,
}

/// How far a replica has followed the edits of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// An index at which the directory contained the replica's active values.
    pub active: Index,
    /// Why the replica does not apply newer content.
    pub problem: Option<Problem>,
}

impl Standing {
    /// Returns the problem if the replica refuses content of the store. A problem with its own file does not count: that
    /// is reported with the index of the active value.
    pub(crate) fn refusal(&self) -> Option<&Problem> {
        self.problem.as_ref().filter(|problem| problem.index > self.active)
    }

    /// Whether the replica has read the change `index`, and has either applied or refused it.
    pub(crate) fn has_read(&self, index: Index) -> bool {
        self.active >= index || self.refusal().is_some_and(|problem| problem.index >= index)
    }
}

/// The answer to a [`FallbackQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackPlan {
    /// The index behind which the replica must not start. `None` if no replica is known to have used the directory.
    pub floor: Option<Index>,
    /// Whether a running replica has yet to report on the current content. Its report can change this plan.
    pub awaits_reports: bool,
    /// The states to try, newest first. The replica starts with the first that it can read.
    pub candidates: Vec<Candidate>,
}

/// An earlier state of a directory that a replica may start with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The last index at which the directory is known to have been in this state.
    pub index: Index,
    /// Where to get the content.
    pub source: StateSource,
    /// Whether the state counts even if the directory did not exist in it, so that the replica would run with defaults.
    pub may_be_missing: bool,
}

/// A place that stores an earlier state of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateSource {
    /// The store's edit log or watch history.
    History,
    /// The mirror's cache, by the position in [`FallbackQuestion::cached`].
    Cache(usize),
    /// A key that a member has written.
    Saved(SavedState),
}

/// An earlier state that a member has saved below `/_spinney`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedState {
    /// Index of the state.
    pub index: Index,
    /// Name of the member's record that contains the state. `None` if it is a copy, which was saved for mirrors.
    pub record: Option<String>,
}
