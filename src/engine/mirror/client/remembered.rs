//! [`RememberedSettings`]: the active values of a mirror's settings, which it keeps for their next start.
//!
//! A mirror's tree always contains the newest data, even if an edit has made the settings invalid. The
//! application then keeps running with older values, so the cache file stores those values separately.

use serde::{Deserialize, Serialize};

use super::cache::CacheSummary;
use crate::base::model::ids::ClusterId;
use crate::base::model::key::Key;
use crate::base::model::lineage::{Lineage, Relation};
use crate::base::model::settings_fallback::SettingsProgress;
use crate::engine::mirror::protocol::{CACHED_STATES_MAX, Image, Position, SentNode};

/// The values that one instance of live settings (a `Live`) was last using in a mirror.
// The order of the fields is part of the format of the cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedSettings {
    /// Directory of the settings.
    pub directory: Key,
    /// 0 for the first settings that an application starts on this directory, 1 for the second, and so on.
    pub number: u32,
    /// The index of the values in use, and the reason why newer values were rejected, if they were.
    pub progress: SettingsProgress,
    /// A copy of the directory as it was when the active values were read. `None` if it did not exist.
    pub content: Option<SentNode>,
}

/// The values that each instance of live settings last used in this mirror. An entry outlives its instance,
/// so that the same settings can fall back on it when they start again.
#[derive(Clone, Default)]
pub(super) struct RememberedSettings {
    /// The cluster from which the remembered settings were read. Their indexes mean nothing in another
    /// cluster.
    cluster: ClusterId,
    lineage: Option<Lineage>,
    /// The last values of each instance of the settings, ordered by the time of their last update, oldest
    /// first.
    states: Vec<CachedSettings>,
}

impl RememberedSettings {
    /// Loads the settings that the previous process saved in its cache file.
    pub(super) fn restore(cache: CacheSummary) -> Self {
        Self { cluster: cache.position.cluster, lineage: cache.lineage, states: cache.states }
    }

    /// Stores `state` in place of the previous state of the same settings. If the list is full, evicts the
    /// oldest entry.
    pub(super) fn update(&mut self, state: CachedSettings) {
        self.states.retain(|old| old.directory != state.directory || old.number != state.number);
        if self.states.len() >= CACHED_STATES_MAX {
            self.states.remove(0);
        }
        self.states.push(state);
    }

    /// Called when an image from a member, taken at `position`, replaces the mirror's data. Forgets the
    /// remembered settings that cannot be earlier versions of the new data, because they come from another
    /// cluster, from before a restore, or from a later index.
    pub(super) fn forget_foreign(&mut self, position: Position, lineage: Option<&Lineage>) {
        let is_other_lineage = match (&self.lineage, lineage) {
            (Some(own), Some(other)) => own.relation_to(other) != Relation::Same,
            _ => false,
        };
        self.lineage = lineage.cloned();
        if self.cluster != position.cluster || is_other_lineage {
            self.states.clear();
            self.cluster = position.cluster;
        }
        self.states.retain(|state| state.progress.active <= position.index);
    }

    pub(super) fn of_directory(&self, directory: &Key) -> Vec<CachedSettings> {
        self.states.iter().filter(|state| state.directory == *directory).cloned().collect()
    }

    /// Returns the remembered settings in the form in which they are saved in a cache file together with
    /// `image`.
    pub(super) fn into_cached(mut self, image: &Image) -> Vec<CachedSettings> {
        // If the settings in use equal the mirror's current data, save them with the current index. A process
        // must not start with settings older than another process has applied, and that process may report a
        // later index for these same values. Once the edit log can no longer show that they are the same, the
        // cached values would seem stale.
        for state in &mut self.states {
            if let (Some(SentNode(active)), Some(current)) =
                (&state.content, image.root.descendant(&state.directory))
                && active == current
            {
                state.progress = SettingsProgress { active: image.position.index, problem: None };
            }
        }
        self.states
    }
}
