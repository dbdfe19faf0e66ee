//! `GET /spinney/v1/nodes/KEY`: a node and a page of its children. Other routes describe nodes in the same
//! way.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::lifetime::ExpiringDirectory;
use super::search::{TEXT_BYTES_MAX, lower_case};
use super::visible::Visibility;
use super::{BrowseRequest, edits};
use crate::base::model::event::{Action, Change};
use crate::base::model::key::Key;
use crate::base::node::list::{item_rank, sort_items};
use crate::base::node::{Children, Node};
use crate::compat::{json_writer, key_encoding};
use crate::http::v2::error::ApiError;
use crate::settings::Outline;
use crate::state::tree::v3;
use crate::store::Store;

/// Values in a list are truncated to about this many bytes, which is more than a row of the web page can
/// show.
pub(super) const PREVIEW_BYTES: usize = 200;

/// Maximum total size of the whole values in a list of changes. Further values are truncated as in a list of
/// nodes.
const CHANGED_BYTES_MAX: usize = 16 << 20;

/// The largest directory that is put into list order. Each request has to sort all its children, whereas a
/// page in the order of names costs the same in a directory of any size.
const LIST_ITEMS_MAX: usize = 10_000;

/// What is needed to describe nodes to one user.
#[derive(Clone, Copy)]
pub(super) struct NodeFormat<'a> {
    /// The current tree, which contains the deadlines of v3's leases.
    pub(super) root: &'a Node,
    /// Tells which values are secrets.
    pub(super) settings: &'a Outline,
    pub(super) visible: &'a Visibility,
}

/// Describes the node of `request` with its whole value, and the children that the request selects.
pub(super) fn page(request: &BrowseRequest<'_>) -> Result<Value, ApiError> {
    let &BrowseRequest { node, store, format, parameters, limit, .. } = request;
    let visible = format.visible;
    let mut body = json!({"node": describe(format, node, node.value().len(), parameters.flag("reveal")?)});

    // A directory is often created for a key inside it, so the note of that edit may be about any such key.
    if !node.is_dir() || visible.may_read_all_below(node.key()) {
        body["edit"] = edits::origin_of(store, node.modified()).into();
    }
    if parameters.0.first("index").is_none() {
        body["expires_with"] = json!(ExpiringDirectory::of(format.root, node));
    }
    let Some(children) = node.entries() else { return Ok(body) };

    let filter = parameters.0.first("filter").unwrap_or_default();
    if filter.len() > TEXT_BYTES_MAX {
        return Err(ApiError::without_index(
            209,
            format!("\"filter\" is at most {TEXT_BYTES_MAX} bytes long"),
        ));
    }

    let filter = &lower_case_bytes(filter)[..];

    // The page starts at the name in `from`, or at `offset`. Offsets count only the children that the user
    // sees.
    let from = parameters.0.first("from").map(key_encoding::to_tree);
    let from = from.as_deref();
    let order = list_order(visible.lists(node.key()), children, filter, from)
        .unwrap_or_else(|| name_order(visible_ranges(visible, node, children, filter), children, from));
    let total: usize = order.ranges.iter().map(Range::len).sum();
    let offset = match order.offset {
        Some(offset) => offset,
        None => parameters.number("offset", 209)?.unwrap_or(0).min(total as u64) as usize,
    };

    let positions = order.ranges.into_iter().flatten().skip(offset).take(limit);
    let page = positions.filter_map(|position| children.iter_from(position).next());
    let row = |child| if visible.contains(child) { preview(request, child) } else { name_only(child) };
    body["children"] = page.map(row).collect();
    body["total"] = total.into();
    body["offset"] = offset.into();
    Ok(body)
}

/// Describes what a new file at `key` would be. Fails if the store does not accept such a key.
pub(super) fn planned(store: &Store, key: &Key) -> Result<Value, ApiError> {
    store.txn().set(key, "").into_operations()?;
    let view = store.view();
    Ok(json!({
        "secret": Outline::read(&view, key).is_secret(key).then_some(true),
        "expires_with": ExpiringDirectory::above(view.root(), key, None),
    }))
}

/// The children that a request can list, in the order in which they are shown.
struct ListingOrder {
    /// The children's positions in the directory.
    ranges: Vec<Range<usize>>,
    /// How many of the children come before the name `from`, if the request has that parameter.
    offset: Option<usize>,
}

/// Orders the children by number. Returns `None` unless the children that the user sees form a list.
fn list_order(
    is_listed: impl Fn(&Node) -> bool,
    children: &Children<Node>,
    filter: &[u8],
    from: Option<&str>,
) -> Option<ListingOrder> {
    if children.len() > LIST_ITEMS_MAX {
        return None;
    }

    let mut items = Vec::new();
    for (position, child) in children.iter().enumerate().filter(|(_, child)| is_listed(child)) {
        item_rank(child.name())?;
        if matches_filter(child, filter) {
            items.push((child.name(), position..position + 1));
        }
    }
    sort_items(&mut items);

    // Prefer the order of names if it is the same, because there `from` may also be the start of a name.
    if items.is_sorted_by_key(|(_, range)| range.start) {
        return None;
    }

    let rank = |name| (item_rank(name).unwrap_or(u64::MAX), name);
    let offset = from.map(|from| items.partition_point(|(name, _)| rank(*name) < rank(from)));
    Some(ListingOrder { ranges: items.into_iter().map(|(_, range)| range).collect(), offset })
}

/// Leaves the children at the positions `ranges` in the order of their names.
fn name_order(ranges: Vec<Range<usize>>, children: &Children<Node>, from: Option<&str>) -> ListingOrder {
    let count_before = |end: usize| ranges.iter().map(|range| (range.start..range.end.min(end)).len()).sum();
    let offset = from.map(|name| count_before(position(children, name)));
    ListingOrder { ranges, offset }
}

/// Returns the positions of the children of `dir` that the user may see and that match `filter`. They are
/// returned as ranges, so that the caller can skip to a page without visiting the children before it.
fn visible_ranges(
    visible: &Visibility,
    dir: &Node,
    children: &Children<Node>,
    filter: &[u8],
) -> Vec<Range<usize>> {
    if !filter.is_empty() || !visible.may_read_all_below(dir.key()) {
        let is_listed = visible.lists(dir.key());
        let seen = children
            .iter()
            .enumerate()
            .filter(|(_, child)| matches_filter(child, filter) && is_listed(child));
        return seen.map(|(position, _)| position..position + 1).collect();
    }

    // Even a user who may read everything must not see the store's internal directory.
    if dir.key().is_root()
        && let Some(reserved) = dir.descendant(key_encoding::RESERVED)
    {
        let position = position(children, reserved.name());
        return vec![0..position, position + 1..children.len()];
    }

    let all = 0..children.len();
    vec![all]
}

/// Whether the name of `node` contains `filter`, which is in lower case. For an escaped name, the v3 key counts
/// too, because the page shows the v3 key instead.
fn matches_filter(node: &Node, filter: &[u8]) -> bool {
    let is_in = |text: &[u8]| lower_case_bytes(text).windows(filter.len()).any(|window| window == filter);
    filter.is_empty()
        || is_in(&key_encoding::to_wire(node.name()))
        || (node.name().starts_with(v3::ESCAPE) && v3::key_of(node.key()).is_some_and(|key| is_in(&key)))
}

/// Converts a name to lower case, and keeps the bytes that are not UTF-8.
fn lower_case_bytes(name: &[u8]) -> Vec<u8> {
    let mut lower = Vec::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        lower.extend(lower_case(chunk.valid()).as_bytes());
        lower.extend(chunk.invalid());
    }
    lower
}

/// Returns the number of children whose names sort before `name`.
fn position(children: &Children<Node>, name: &str) -> usize {
    let mut low = 0;
    let mut high = children.len();
    while low < high {
        let middle = low.midpoint(high);
        let is_before = children.iter_from(middle).next().is_some_and(|child| child.name() < name);
        if is_before {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// Describes a node as a row of a list, with a truncated value. The caller must check that the user may see
/// it.
pub(super) fn preview(request: &BrowseRequest<'_>, node: &Node) -> Value {
    describe(request.format, node, PREVIEW_BYTES, false)
}

/// Describes a node as JSON, with its value truncated to about `value_bytes`. The value of a secret setting
/// is omitted unless `reveal` is true. The caller must check that the user may see the node.
fn describe(format: NodeFormat<'_>, node: &Node, value_bytes: usize, reveal: bool) -> Value {
    let key = node.key();
    let visible = format.visible;

    // A flag that is false becomes `null` here, and is left out of the response.
    let mut fields = json!({"key": key.as_str(), "dir": node.is_dir().then_some(true)});
    if visible.may_read(key) {
        fields["created"] = node.created().get().into();
        fields["modified"] = node.modified().get().into();
        fields["expires"] = node.deadline().map(|deadline| deadline.get()).into();
    }

    if let Some(children) = node.entries() {
        // The root gets no count of children, because it would include the internal directory `/_spinney`.
        let may_count = visible.may_read_all_below(key) && !key.is_root();
        fields["count"] = if may_count { children.len().into() } else { Value::Null };
        fields["queue"] = (node.is_queue() && visible.may_read_all_below(key)).then_some(true).into();
        return fields;
    }

    let is_secret = format.settings.masks(node);
    fields["v3"] = v3::other_key(key).map(|key| key_encoding::to_tree(&key).into_owned()).into();
    fields["size"] = node.value().len().into();
    fields["leased"] = is_kept_alive(node).then_some(true).into();
    fields["secret"] = is_secret.then_some(true).into();
    if let Some(id) = node.lease() {
        fields["lease"] = format!("{id:016x}").into();
        fields["lease_expires"] = v3::lease(format.root, id).map(|lease| lease.deadline.get()).into();
    }

    if reveal || !is_secret {
        let (shown, rest) = json_writer::split(node.value(), value_bytes);
        fields["cut"] = (!rest.is_empty()).then_some(true).into();
        match str::from_utf8(shown) {
            Ok(text) => fields["value"] = text.into(),
            Err(_) => fields["base64"] = STANDARD.encode(shown).into(),
        }
    }
    fields
}

/// Describes a node that the user may not read.
fn name_only(node: &Node) -> Value {
    json!({"key": node.key().as_str(), "dir": node.is_dir().then_some(true), "unreadable": true})
}

/// Whether a running process keeps `node` alive. Reverts and exports treat the record of a periodic job like
/// such a key, but it outlives the job's processes.
pub(super) fn is_kept_alive(node: &Node) -> bool {
    node.is_kept_alive() && node.name() != "_done"
}

/// Describes the changes in one response, with whole values as long as they fit into [`CHANGED_BYTES_MAX`].
pub(super) struct ChangeFormat<'a> {
    nodes: NodeFormat<'a>,
    /// Whether the values of secrets are included.
    reveal: bool,
    bytes_left: usize,
}

impl<'a> ChangeFormat<'a> {
    pub(super) fn new(nodes: NodeFormat<'a>, reveal: bool) -> Self {
        Self { nodes, reveal, bytes_left: CHANGED_BYTES_MAX }
    }

    /// Describes a node before and after `change`. The caller must check that the user may see the new node.
    pub(super) fn change(&mut self, change: &Change) -> Value {
        let before = change.prev_node.as_ref().map(|node| self.stored(node));
        let after = if change.action.is_removal() { None } else { Some(self.version(&change.node)) };
        let expired = (change.action == Action::Expire).then_some(true);
        json!({"key": change.key().as_str(), "before": before, "after": after, "expired": expired})
    }

    /// Describes a node of the store. If the user may not read it, the result only says that it exists.
    pub(super) fn stored(&mut self, node: &Node) -> Value {
        if self.nodes.visible.contains(node) { self.version(node) } else { name_only(node) }
    }

    fn version(&mut self, node: &Node) -> Value {
        let value_bytes =
            if node.value().len() <= self.bytes_left { node.value().len() } else { PREVIEW_BYTES };
        self.bytes_left = self.bytes_left.saturating_sub(value_bytes);
        let mut fields = describe(self.nodes, node, value_bytes, self.reveal);

        // A change stores a directory without its children, so their number would always be 0.
        fields["count"] = Value::Null;
        if !node.is_dir() || self.nodes.visible.may_read_all_below(node.key()) {
            fields["expires"] = node.deadline().map(|deadline| deadline.get()).into();
        }
        fields
    }
}
