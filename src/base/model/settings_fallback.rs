//! Types for falling back to earlier settings. A *service replica* is a process that reads its typed settings
//! from a directory of the store. If the directory's content is invalid when the replica starts, the replica
//! requests the earlier states of the directory that it may use instead.
//!
//! `settings::live::start` explains the rules. The types are defined here because a mirror exchanges them
//! with its member. The order of their fields and variants is therefore part of that protocol.

use serde::{Deserialize, Serialize};

use super::ids::Index;
use super::key::Key;
use super::settings_problem::Problem;

/// The request of a starting process whose settings directory contains invalid values. It asks which earlier
/// states of the directory the process may start with instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackRequest {
    /// Directory of the settings.
    pub directory: Key,
    /// Why the process cannot use the directory's content as of `problem.index`.
    pub problem: Problem,
    /// If the requesting process is a mirror, the earlier versions of the settings that it has cached and
    /// could start with, each identified by its store index. Empty for a member, which has no cache.
    pub cached: Vec<SettingsProgress>,
}

/// Which state of a settings directory a process is using, and why it is not using a newer one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsProgress {
    /// A store index at which the directory contained the values that the process is using.
    pub active: Index,
    /// Why the process does not apply newer content, or `None` if nothing is wrong.
    pub problem: Option<Problem>,
}

impl SettingsProgress {
    /// If the process has refused newer settings from the store, returns the reason. A problem with its local
    /// settings file is not returned. Such a problem is recognized by its index, which is not greater than
    /// `active`.
    pub(crate) fn refusal(&self) -> Option<&Problem> {
        self.problem.as_ref().filter(|problem| problem.index > self.active)
    }

    /// Returns whether the process has seen the change at `index`, and has either applied or refused it.
    pub(crate) fn has_read(&self, index: Index) -> bool {
        self.active >= index || self.refusal().is_some_and(|problem| problem.index >= index)
    }
}

/// The response to a [`FallbackRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FallbackPlan {
    /// The process must not start with settings that are older than this index. `None` if no process is known
    /// to have used the directory.
    pub floor: Option<Index>,
    /// True if some running process has not yet reported whether it accepts the directory's current content.
    /// Its report can change this plan.
    pub awaits_reports: bool,
    /// The earlier states to try, newest first. The process starts with the first one that is valid for it.
    pub candidates: Vec<Candidate>,
}

/// An earlier state of a settings directory that a starting process may fall back to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The last index at which the directory is known to have been in this state.
    pub index: Index,
    /// Where to get the content.
    pub source: StateSource,
    /// Whether this state may be used even if the directory did not exist at that time. The process would
    /// then run with its default settings.
    pub may_be_missing: bool,
}

/// A place that stores an earlier state of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateSource {
    /// The store's edit log or watch history.
    History,
    /// The mirror's cache. The number is a position in [`FallbackRequest::cached`].
    Cache(usize),
    /// An internal key in which a member has saved the state.
    Saved(SavedState),
}

/// Locates an earlier state of a settings directory that a member has saved below `/_spinney`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedState {
    /// The store index at which the directory was in this state.
    pub index: Index,
    /// If the state is stored in the settings record in which a member reports its active settings, the name
    /// of that record. `None` if it is a separate copy that was saved for mirrors.
    pub record: Option<String>,
}
