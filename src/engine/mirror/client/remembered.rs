//! [`Remembered`]: the active values of a mirror's settings, which it keeps for their next start.
//!
//! A mirror's tree always has the current content, even if that contains a typo. The values that its settings run with
//! can be older, so the cache file stores them separately.

use serde::{Deserialize, Serialize};

use super::Cache;
use crate::base::model::ids::ClusterId;
use crate::base::model::key::Key;
use crate::base::model::lineage::{Lineage, Relation};
use crate::base::model::settings_fallback::Standing;
use crate::engine::mirror::protocol::{CACHED_STATES_MAX, Image, Position, SentNode};

/// The state of one `Live` of a mirror.
// The order of the fields is part of the format of the cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedSettings {
    /// Directory of the settings.
    pub directory: Key,
    /// 0 for the first settings that a program starts on this directory, 1 for the second, and so on.
    pub number: u32,
    /// Index of the active values, and the problem with newer ones.
    pub standing: Standing,
    /// The directory that the active values were read from. `None` if it did not exist.
    pub content: Option<SentNode>,
}

/// The last states of a mirror's settings. A state stays when its settings end, until they start again.
#[derive(Clone, Default)]
pub(super) struct Remembered {
    /// The cluster to which the indexes of the states belong.
    cluster: ClusterId,
    lineage: Option<Lineage>,
    /// The states, ordered by the time of their last update, oldest first.
    states: Vec<CachedSettings>,
}

impl Remembered {
    /// Takes over the states of the previous process from its cache.
    pub(super) fn restore(cache: &Cache) -> Self {
        let image = &cache.image;
        let mut states = cache.states.clone();
        // A cache of 0.3 has no states. It was only written while the settings in its header ran with its content.
        if states.is_empty() {
            for directory in &cache.header.settings {
                let standing = Standing { active: image.position.index, problem: None };
                let content = image.root.descendant(directory).cloned().map(SentNode);
                states.push(CachedSettings { directory: directory.clone(), number: 0, standing, content });
            }
        }
        Self { cluster: image.position.cluster, lineage: cache.lineage.clone(), states }
    }

    /// Replaces the previous state of the same settings.
    pub(super) fn update(&mut self, state: CachedSettings) {
        self.states.retain(|old| old.directory != state.directory || old.number != state.number);
        if self.states.len() >= CACHED_STATES_MAX {
            self.states.remove(0);
        }
        self.states.push(state);
    }

    /// Forgets the states that cannot belong to the history of the image at `position`: those of another cluster or
    /// lineage, and those beyond its index.
    pub(super) fn forget_foreign(&mut self, position: Position, lineage: Option<&Lineage>) {
        let is_other_lineage = self
            .lineage
            .as_ref()
            .zip(lineage)
            .is_some_and(|(own, other)| own.relation_to(other) != Relation::Same);
        self.lineage = lineage.cloned();
        if self.cluster != position.cluster || is_other_lineage {
            self.states.clear();
            self.cluster = position.cluster;
        }
        self.states.retain(|state| state.standing.active <= position.index);
    }

    pub(super) fn of_directory(&self, directory: &Key) -> Vec<CachedSettings> {
        self.states.iter().filter(|state| state.directory == *directory).cloned().collect()
    }

    /// Returns the states for a cache whose content is `image`.
    pub(super) fn into_cached(mut self, image: &Image) -> Vec<CachedSettings> {
        // Give values that are still current the newest index. Another replica may report a later index for the same
        // values, and once the edit log has moved on, the cached ones would seem to be behind that floor.
        for state in &mut self.states {
            if let (Some(SentNode(active)), Some(current)) =
                (&state.content, image.root.descendant(&state.directory))
                && active == current
            {
                state.standing = Standing { active: image.position.index, problem: None };
            }
        }
        self.states
    }
}
