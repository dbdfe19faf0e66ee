//! `GET /spinney/v1/nodes/KEY`: a node and a page of its children. Other routes describe nodes in the same way.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::BrowseRequest;
use super::visible::Visible;
use crate::base::node::leased::is_leased;
use crate::base::node::{Children, Node};
use crate::compat::{json_writer, key_encoding};
use crate::http::v2::error::ApiError;
use crate::state::tree::v3;

/// Values in a list are truncated to about this many bytes, which is more than a row of the web page can
/// show.
pub(super) const PREVIEW_BYTES: usize = 200;

/// Describes the node of `request` with its whole value, and the children that the request asks for.
pub(super) fn page(request: &BrowseRequest<'_>) -> Result<Value, ApiError> {
    let &BrowseRequest { node, visible, parameters, limit, .. } = request;
    let mut body = json!({"node": describe(request, node, node.value().len(), parameters.flag("reveal")?)});
    let Some(children) = node.entries() else { return Ok(body) };

    // The page starts at the name in `from`, or at `offset`. Offsets count only the children that the user sees.
    let ranges = visible_ranges(visible, node, children);
    let count_before = |end: usize| ranges.iter().map(|range| (range.start..range.end.min(end)).len()).sum();
    let total: usize = count_before(children.len());
    let offset = match parameters.0.first("from") {
        Some(name) => count_before(position(children, &key_encoding::to_tree(name))),
        None => parameters.number("offset", 209)?.unwrap_or(0).min(total as u64) as usize,
    };

    let positions = ranges.into_iter().flatten().skip(offset).take(limit);
    let page = positions.filter_map(|position| children.iter_from(position).next());
    body["children"] = page.map(|child| preview(request, child)).collect();
    body["total"] = total.into();
    body["offset"] = offset.into();
    Ok(body)
}

/// Returns the positions of the children of `dir` that the user may see. They are returned as ranges, so that
/// the caller can skip to a page without visiting the children before it.
fn visible_ranges(visible: &Visible, dir: &Node, children: &Children<Node>) -> Vec<Range<usize>> {
    if !visible.may_read_all_below(dir.key()) {
        let seen = children.iter().enumerate().filter(|(_, child)| visible.contains(child));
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
    describe(request, node, PREVIEW_BYTES, false)
}

/// Describes a node as JSON, with its value truncated to about `value_bytes`. The value of a secret setting
/// is omitted unless `reveal` is true. The caller must check that the user may see the node.
fn describe(request: &BrowseRequest<'_>, node: &Node, value_bytes: usize, reveal: bool) -> Value {
    let key = node.key();
    let visible = request.visible;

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
        return fields;
    }

    let is_secret = request.settings.is_secret(node.key());
    fields["v3"] = v3::other_key(key).map(|key| key_encoding::to_tree(&key).into_owned()).into();
    fields["size"] = node.value().len().into();
    fields["leased"] = is_leased(node).then_some(true).into();
    fields["secret"] = is_secret.then_some(true).into();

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
