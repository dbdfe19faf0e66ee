//! The order of a *list*: a directory whose children are named by numbers.
//!
//! The tree sorts names bytewise, as etcd does, which puts `10` before `2`. Settings, templates, exports and
//! the web page use the order of the numbers instead.

/// Puts `items`, which must already be sorted by name, into list order. If they are not a list, the order
/// stays as it is.
pub(crate) fn sort_items<T>(items: &mut [(&str, T)]) {
    if items.iter().all(|(name, _)| item_rank(name).is_some()) {
        items.sort_by_cached_key(|(name, _)| item_rank(name));
    }
}

/// Returns the number by which `name` is sorted in a list, or `None` if a list cannot contain this name.
///
/// Hidden names come last, so that readers who see them get the items in the same order as those who do not.
pub(crate) fn item_rank(name: &str) -> Option<u64> {
    if name.starts_with('_') { Some(u64::MAX) } else { name.parse().ok() }
}
