//! Applies the options of a `Range` request to the keys in its range: filters them, sorts them, and cuts them
//! off at the limit.

use std::borrow::Borrow;
use std::cmp::Ordering;

use crate::base::node::Node;
use crate::http::v3::wire::messages::{RangeRequest, SortOrder, SortTarget};

/// The result of a `Range` request after filtering, sorting and limiting. Each file is the tree node of one
/// key.
pub(super) struct Selection {
    pub(super) files: Vec<Node>,
    /// Number of keys in the range, before filters and limit.
    pub(super) count: i64,
    /// Whether more keys matched than the request's limit allows.
    pub(super) more: bool,
}

/// Applies the options of `request` to `files`, which are in the order of their keys.
pub(super) fn select<N: Borrow<Node>>(
    mut files: impl Iterator<Item = N>,
    request: &RangeRequest,
) -> Selection {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let candidates_max = candidates_max(request, limit);

    // Collect only as many files as the sort needs, but count all of them.
    let mut candidates = Vec::new();
    let mut count = 0;
    let is_filtered = is_filtered(request);
    while candidates.len() < candidates_max
        && let Some(file) = files.next()
    {
        count += 1;
        if !is_filtered || passes_filters(file.borrow(), request) {
            candidates.push(file);
        }
    }
    count += files.count() as i64;

    // The sort is stable, so equal files stay in the order of their keys.
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, SortOrder::Descend) => candidates.reverse(),
        (SortTarget::Key, _) | (_, SortOrder::Unknown) => {}
        (target, SortOrder::Descend) => candidates.sort_by(|a, b| compare(b.borrow(), a.borrow(), target)),
        (target, _) => candidates.sort_by(|a, b| compare(a.borrow(), b.borrow(), target)),
    }

    let files = candidates.iter().take(limit).map(|file| file.borrow().clone()).collect();
    Selection { files, count, more: candidates.len() > limit }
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
    let stamp = file.stamp();
    is_within(stamp.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(stamp.create_revision, request.min_create_revision, request.max_create_revision)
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
