//! Applies the options of a `Range` request to the keys in its range: filters them, sorts them, and cuts them
//! off at the limit.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use crate::base::node::Node;
use crate::http::v3::cancellation::Cancellation;
use crate::http::v3::wire::Status;
use crate::http::v3::wire::messages::{RangeRequest, SortOrder, SortTarget};
use crate::state::replica::KeysAt;
use crate::state::tree::v3::KeyRange;

/// The context in which the ranges of a transaction are read.
pub(super) struct ReadScope {
    /// Whether the transaction may write, so that its views may show only a part of a revision.
    pub(super) writes: bool,
    pub(super) cancellation: Cancellation,
}

/// The result of a `Range` request after filtering, sorting and limiting. Each file is the tree node of one
/// key.
pub(super) struct Selection {
    pub(super) files: Vec<Node>,
    /// Number of keys in the range, before filters and limit.
    pub(super) count: i64,
    /// Whether more keys matched than the request's limit allows.
    pub(super) more: bool,
}

/// Reads the range of `request` from `keys`, and applies the request's options.
pub(super) fn select(
    keys: &KeysAt<'_>,
    request: &RangeRequest,
    scope: &ReadScope,
) -> Result<Selection, Status> {
    let range = KeyRange::new(&*request.key, &*request.range_end);
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let candidates_max = candidates_max(request, limit);

    // Collect only as many files as the sort needs.
    let mut candidates = Vec::new();
    let mut visited = 0;
    let is_filtered = is_filtered(request);
    let walk = keys.visit(&range, |file| {
        if candidates.len() == candidates_max || scope.cancellation.is_cancelled() {
            return ControlFlow::Break(());
        }
        visited += 1;
        if !is_filtered || passes_filters(file, request) {
            candidates.push(file.clone());
        }
        ControlFlow::Continue(())
    })?;
    scope.cancellation.check()?;

    // The response also counts the keys that the walk has not reached.
    let count = if walk.is_continue() {
        visited
    } else if scope.writes || is_filtered {
        keys.count(&range)?
    } else {
        keys.count_for_page(&range, &candidates[..limit.min(candidates.len())])?
    };

    // The sort is stable, so equal files stay in the order of their keys.
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, SortOrder::Descend) => candidates.reverse(),
        (SortTarget::Key, _) | (_, SortOrder::Unknown) => {}
        (target, SortOrder::Descend) => candidates.sort_by(|a, b| compare(b, a, target)),
        (target, _) => candidates.sort_by(|a, b| compare(a, b, target)),
    }

    let more = candidates.len() > limit;
    if more {
        candidates.truncate(limit);
        candidates.shrink_to_fit();
    }
    Ok(Selection { files: candidates, count: count as i64, more })
}

/// Returns how many matching keys have to be collected before sorting. Where the first `limit` keys suffice,
/// one extra is collected to find out whether the result is truncated.
fn candidates_max(request: &RangeRequest, limit: usize) -> usize {
    match (request.sort_target, request.sort_order) {
        _ if request.count_only => 0,
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => limit.saturating_add(1),
        // Imitate etcd: given a sort target but no sort order or filter, it sorts only the first `limit + 1`
        // keys.
        (_, SortOrder::None) if !is_filtered(request) => limit.saturating_add(1),
        _ => usize::MAX,
    }
}

fn is_filtered(request: &RangeRequest) -> bool {
    let RangeRequest { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, .. } =
        *request;
    [min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4]
}

fn passes_filters(file: &Node, request: &RangeRequest) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    let metadata = file.stamp();
    is_within(metadata.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(metadata.create_revision, request.min_create_revision, request.max_create_revision)
}

fn compare(a: &Node, b: &Node, target: SortTarget) -> Ordering {
    match target {
        SortTarget::Key | SortTarget::Unknown => Ordering::Equal,
        SortTarget::Version => a.stamp().version.cmp(&b.stamp().version),
        SortTarget::Create => a.stamp().create_revision.cmp(&b.stamp().create_revision),
        SortTarget::Mod => a.stamp().mod_revision.cmp(&b.stamp().mod_revision),
        SortTarget::Value => a.value().cmp(b.value()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::cancellation::CancelOnDrop;
    use crate::store::Store;

    #[test]
    fn a_read_stops_once_its_call_has_ended() {
        let store = Store::in_memory();
        store.enable_v3().unwrap();
        store.set("/a", "1").unwrap();
        store.delete("/a").unwrap();
        let root = store.v3_view().unwrap().root;
        let keys = store.keys_at(&root, 2).unwrap();
        let request = RangeRequest { key: "/a".into(), ..RangeRequest::default() };

        let call = CancelOnDrop::default();
        let scope = ReadScope { writes: false, cancellation: call.cancellation() };
        assert_eq!(select(&keys, &request, &scope).unwrap().count, 1);

        drop(call);
        assert!(select(&keys, &request, &scope).is_err());
    }
}
