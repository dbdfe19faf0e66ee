//! Filters: they decide which changes a watcher gets.

use crate::base::model::event::Change;
use crate::base::model::key::{self, Key};

/// Key and options of a watch.
///
/// Keys are compared by parts, not as text: `/foobar` is not below `/foo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    /// Key to watch. It need not exist.
    pub(crate) key: Key,
    /// Whether changes below the key match.
    pub(crate) recursive: bool,
    /// Whether changes to hidden keys match, too. A key is hidden if a part of its path below the watched key
    /// starts with `_`.
    pub(crate) hidden: bool,
}

impl Filter {
    /// Whether a watch with this filter should receive `change`. TTL renewals never match.
    ///
    /// The deletion of a directory matches every key below it, because the change does not say which keys
    /// existed. Live delivery is more exact: see
    /// [`WatcherIndex::visit`](super::watcher_index::WatcherIndex::visit).
    pub(crate) fn matches(&self, change: &Change) -> bool {
        !change.refresh && self.matches_key(change)
    }

    /// Whether `change` affects a watched key. Unlike [`Filter::matches`], this includes changes that only
    /// renew a TTL.
    pub(crate) fn matches_key(&self, change: &Change) -> bool {
        if change.key() == &self.key {
            return true;
        }
        if let Some(below) = key::below(change.key(), &self.key) {
            return self.recursive && (self.hidden || !has_hidden_part(below));
        }
        removes_directory(change) && self.key.is_below(change.key())
    }
}

/// Whether `change` deleted a directory with everything below it.
pub(super) fn removes_directory(change: &Change) -> bool {
    let is_dir = change.prev_node.as_ref().unwrap_or(&change.node).is_dir();
    change.action.is_removal() && is_dir
}

/// Whether any part of `path` starts with `_`.
fn has_hidden_part(path: &str) -> bool {
    key::parts(path).any(is_hidden)
}

/// Whether nodes with this name are hidden.
pub(super) fn is_hidden(name: &str) -> bool {
    name.starts_with('_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::watch::testing::{filter, refresh, remove, remove_directory, set};

    #[test]
    fn a_plain_watch_matches_its_key_only() {
        let watch = filter("/a");
        assert!(watch.matches(&set("/a", 1)));
        assert!(
            !watch.matches(&set("/a/b", 1)) && !watch.matches(&set("/", 1)) && !watch.matches(&set("/ab", 1))
        );
    }

    #[test]
    fn a_recursive_watch_matches_keys_below() {
        let watch = Filter { recursive: true, ..filter("/a") };
        assert!(watch.matches(&set("/a", 1)) && watch.matches(&set("/a/b/c", 1)));
        assert!(!watch.matches(&set("/ab", 1)), "compared by parts, not as text");
        let root = Filter { recursive: true, ..filter("/") };
        assert!(root.matches(&set("/a", 1)) && root.matches(&set("/", 1)));
    }

    #[test]
    fn hidden_parts_are_relative_to_the_watched_key() {
        let watch = Filter { recursive: true, ..filter("/a") };
        assert!(!watch.matches(&set("/a/_b", 1)) && !watch.matches(&set("/a/_b/c", 1)));
        let hidden = Filter { recursive: true, ..filter("/a/_b") };
        assert!(hidden.matches(&set("/a/_b", 1)) && hidden.matches(&set("/a/_b/c", 1)));
        assert!(!hidden.matches(&set("/a/_b/_c", 1)));
        let all = Filter { hidden: true, ..watch };
        assert!(all.matches(&set("/a/_b/c", 1)));
    }

    #[test]
    fn deleting_a_directory_matches_every_key_below_it() {
        let watch = filter("/a/b/_c");
        assert!(watch.matches(&remove_directory("/a", 1)) && watch.matches(&remove_directory("/a/b", 1)));
        assert!(!watch.matches(&remove("/a/b", 1)), "a file has nothing below it");
        assert!(!watch.matches(&set("/a", 1)));
        assert!(!filter("/ab").matches(&remove_directory("/a", 1)), "compared by parts, not as text");
    }

    #[test]
    fn a_refresh_matches_no_watch() {
        assert!(!filter("/a").matches(&refresh("/a", 1)));
    }
}
